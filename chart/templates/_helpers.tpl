{{/*
Any map among the values may be missing: `null` removes it, and `--reuse-values` ignores the defaults of a newer chart.
Hence `(.Values.tls).issuerRef`, and defaults in the templates for all values since 0.5.0.
*/}}

{{- define "miniraft.name" -}}
{{- if and (not .Values.fullnameOverride) (contains "/charts/" .Template.BasePath) }}
  {{- /* Kept, so that the cluster is asked once. */}}
  {{- $_ := set .Values "fullnameOverride" (include "miniraft.dependencyName" .) }}
{{- end }}
{{- .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* A value as it was typed. YAML's numbers are floats here, and 20260101 would print as 2.0260101e+07. */}}
{{- define "miniraft.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* Labels or annotations, which Kubernetes takes only as text */}}
{{- define "miniraft.texts" -}}
{{- $texts := dict }}
{{- range $key, $value := . }}
  {{- if not (kindIs "invalid" $value) }}
    {{- $_ := set $texts $key (include "miniraft.text" $value) }}
  {{- end }}
{{- end }}
{{- toYaml $texts }}
{{- end }}

{{/* Variables or tolerations, whose `value` Kubernetes takes only as text */}}
{{- define "miniraft.withTextValues" -}}
{{- $items := list }}
{{- range . }}
  {{- $items = append $items (merge (include "miniraft.texts" (pick . "value") | fromYaml) (omit . "value")) }}
{{- end }}
{{- toYaml $items }}
{{- end }}

{{/* The number of bytes in a size such as 0.5Gi, which Kubernetes stores as 512Mi */}}
{{- define "miniraft.bytes" -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .)) | int64 }}
{{- end }}

{{/* The port of the Service for clients */}}
{{- define "miniraft.port" -}}
{{ (.Values.service).port | default 2379 }}
{{- end }}

{{- define "miniraft.address" -}}
{{ include "miniraft.host" . }}:{{ include "miniraft.port" . }}
{{- end }}

{{/* The snapshot that the release starts from, if any */}}
{{- define "miniraft.restoredFrom" -}}
{{ ((.Values.restore).s3).url | default (.Values.restore).file | default "" }}
{{- end }}

{{/* The host name of the Service for clients */}}
{{- define "miniraft.host" -}}
{{ include "miniraft.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A member's host name is its pod's name in this domain. */}}
{{- define "miniraft.domain" -}}
{{ include "miniraft.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "miniraft.memberSecret" -}}
{{ (.Values.tls).memberSecret | default (printf "%s-member" (include "miniraft.name" .)) }}
{{- end }}

{{- define "miniraft.clientSecret" -}}
{{ (.Values.tls).clientSecret | default (printf "%s-client" (include "miniraft.name" .)) }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "miniraft.selector" -}}
app.kubernetes.io/name: miniraft
app.kubernetes.io/instance: {{ include "miniraft.name" (first .) | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* An object's name, namespace and labels. Takes (list $ SUFFIX COMPONENT). */}}
{{- define "miniraft.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "miniraft.name" $) (index . 1) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "miniraft.selector" (list $ (last .)) | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version | replace "+" "_" }}
{{- end }}

{{/* What all pods have in common */}}
{{- define "miniraft.pod" -}}
# A Service named etcd would set variables ETCD_*, which are flags.
enableServiceLinks: false
# As PID 1, a program would ignore SIGTERM until it has a handler.
shareProcessNamespace: true
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- include "miniraft.texts" . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- include "miniraft.withTextValues" . | nindent 2 }}
{{- end }}
securityContext: {{- .Values.podSecurityContext | default dict | toYaml | nindent 2 }}
{{- end }}

{{/* What all containers have in common */}}
{{- define "miniraft.container" -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion | include "miniraft.text") | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy | default "IfNotPresent" }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Of all containers but the members'. Without a request, a busy node gives a container next to no time. */}}
{{- define "miniraft.smallResources" -}}
resources:
  requests: {cpu: 50m, memory: 64Mi}
{{- end }}

{{/* The variables, mounts and volumes with which etcdctl-py needs no flags. The first takes HOST:PORT. */}}
{{- define "miniraft.clientEnv" -}}
- {name: ETCDCTL_ENDPOINTS, value: "https://{{ . }}"}
- {name: ETCDCTL_CACERT, value: /certs/client/ca.crt}
- {name: ETCDCTL_CERT, value: /certs/client/tls.crt}
- {name: ETCDCTL_KEY, value: /certs/client/tls.key}
{{- end }}

{{- define "miniraft.clientMounts" -}}
- {name: client, mountPath: /certs/client, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- end }}

{{- define "miniraft.clientVolumes" -}}
- name: client
  secret: {secretName: {{ include "miniraft.clientSecret" . | quote }}, defaultMode: 288}  # 0440
- name: tmp
  emptyDir: {}
{{- end }}

{{/* The claim of a member's volume */}}
{{- define "miniraft.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.persistence.storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .Values.persistence.size }}}
{{- end }}
