{{- $name := include "miniraft.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $tls := .Values.tls | default dict }}
{{- $domain := include "miniraft.domain" . }}
{{- $hosts := list (print "*." $domain) }}
{{- /*
A member checks that a peer's certificate covers the address it calls from. For the wildcard alone, that takes a
reverse lookup, which may yield the pod's name in any Service that selects it. Nine is the limit of `replicas`.
*/}}
{{- range until 9 }}
  {{- $hosts = append $hosts (printf "%s-%d.%s" $name . $domain) }}
{{- end }}
{{- $hosts = concat $hosts (list (include "miniraft.host" .) (print $name "." $namespace ".svc") (print $name "." $namespace) $name "localhost") }}
{{- /* With authentication, a common name is the name of a user. */}}
{{- $member := dict "commonName" "miniraft member" "hosts" (concat $hosts ($tls.extraHosts | default list)) }}
{{- $desired := dict "member" $member "client" (dict "commonName" "root" "hosts" list) }}

{{- if $tls.issuerRef }}
{{- range $kind, $certificate := $desired }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "miniraft.metadata" (list $ (print "-" $kind) $kind) | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $kind }}
  issuerRef: {{- toYaml $tls.issuerRef | nindent 4 }}
  commonName: {{ $certificate.commonName }}
  {{- with $certificate.hosts }}
  dnsNames: {{- toYaml . | nindent 4 }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  usages: [digital signature, key encipherment, client auth{{ if $certificate.hosts }}, server auth{{ end }}]
{{- end }}

{{- else if not $tls.memberSecret }}
{{- $days := 3650 }}
{{- $ca := dict }}
{{- with lookup "v1" "Secret" $namespace (print $name "-ca") }}
  {{- $ca = buildCustomCert (index .data "tls.crt") (index .data "tls.key") }}
{{- else }}
  {{- if not (include "miniraft.seesCluster" .) }}
    {{- fail "helm template, and so Argo CD, cannot see the chart's certificates, and would replace them each time: set tls.issuerRef.name, or tls.memberSecret and tls.clientSecret, as in docs/operating/helm.md; or use helm install, with --dry-run=server to only look" }}
  {{- end }}
  {{- $ca = genCA (print $name " CA") $days }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "miniraft.metadata" (list . "-ca" "authority") | nindent 2 }}
  annotations:
    # Like the volumes: after an uninstall and an install, clients' certificates still work.
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
---
# For applications that log in with a password. Each Secret that has the CA's certificate also has a key.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "miniraft.metadata" (list . "-ca-cert" "authority") | nindent 2 }}
  annotations:
    # Applications mount it, also after the release has switched to other certificates.
    helm.sh/resource-policy: keep
data:
  ca.crt: {{ quote $ca.Cert }}

{{- range $kind, $certificate := $desired }}
{{- /* A certificate is kept for as long as its CA and its hosts are the same. */}}
{{- $inputs := list $ca.Cert $certificate | toJson | sha256sum }}
{{- $old := lookup "v1" "Secret" $namespace (print $name "-" $kind) }}
{{- $data := $old.data }}
{{- if ne $inputs (dig "metadata" "annotations" "miniraft/issued-for" "" $old) }}
  {{- $new := genSignedCert $certificate.commonName (empty $certificate.hosts | ternary list (list "127.0.0.1")) $certificate.hosts $days $ca }}
  {{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "miniraft.metadata" (list $ (print "-" $kind) $kind) | nindent 2 }}
  annotations:
    miniraft/issued-for: {{ quote $inputs }}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
