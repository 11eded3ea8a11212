{{/*
Any map among the values may be missing: `null` removes it, and `--reuse-values` ignores the defaults of a newer chart.
Hence `(.Values.tls).issuerRef`, and defaults in the templates for all values since 0.5.0.
*/}}

{{- define "miniraft.isDependency" -}}
{{ if contains "/charts/" .Template.BasePath }}true{{ end }}
{{- end }}

{{- define "miniraft.name" -}}
{{- if and (not .Values.fullnameOverride) (not .Values.foundName) (include "miniraft.isDependency" .) }}
  {{- /* Kept, so that the cluster is asked once. */}}
  {{- $_ := set .Values "foundName" (include "miniraft.dependencyName" .) }}
{{- end }}
{{- .Values.fullnameOverride | default .Values.foundName | default .Release.Name }}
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
{{- mulf (regexFind "^[0-9.]+([eE][+-]?[0-9]+)?" .) (get $units (regexFind "[A-Za-z]*$" .)) | int64 }}
{{- end }}

{{/*
The bounds on request and response memory that fit the members' memory limit, by "Sizing memory" in
docs/reference/limits.md. Responses get half as much as requests, as by default. With 512Mi, 256 MiB are left after the
base: 1.75 x 112 for requests, and 56 for responses.
*/}}
{{- define "miniraft.memoryEnv" -}}
{{- $limitBytes := ((.Values.resources).limits).memory | default 0 | include "miniraft.text" | include "miniraft.bytes" | int64 }}
{{- $responseMib := divf (sub (div $limitBytes 1048576) 256) 4.5 | int64 | max 24 }}
{{- $given := list .Values.extraArgs .Values.extraEnv | toJson | upper | replace "-" "_" }}
{{- range $name, $mib := dict "MAX_REQUEST_MEMORY_BYTES" (mul 2 $responseMib) "MAX_RESPONSE_MEMORY_BYTES" $responseMib }}
{{- if and $limitBytes (lt $responseMib 256) (not (contains $name $given)) }}
- {name: ETCD_{{ $name }}, value: {{ mul $mib 1048576 | quote }}}
{{- end }}
{{- end }}
{{- end }}

{{/* The port of the Service for clients */}}
{{- define "miniraft.port" -}}
{{ (.Values.service).port | default 2379 }}
{{- end }}

{{- define "miniraft.address" -}}
{{ include "miniraft.host" . }}:{{ include "miniraft.port" . }}
{{- end }}

{{/* The snapshot or the place of backups that the release starts from, if any */}}
{{- define "miniraft.restoredFrom" -}}
{{- $restore := .Values.restore | default dict }}
{{- $url := ($restore.s3).url }}
{{- if and $url $restore.file }}{{ trimSuffix "/" $url }}/{{ $restore.file }}
{{- else }}{{ $url | default $restore.file | default $restore.claim | default "" }}
{{- end }}
{{- end }}

{{- define "miniraft.rootPasswordKey" -}}
{{ (.Values.auth).rootPasswordKey | default "password" }}
{{- end }}

{{- define "miniraft.headlessName" -}}
{{ (.Values.service).headlessName | default (print (include "miniraft.name" .) "-members") }}
{{- end }}

{{/* The host name of the Service for clients */}}
{{- define "miniraft.host" -}}
{{ include "miniraft.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A member's host name is its pod's name in this domain. */}}
{{- define "miniraft.domain" -}}
{{ include "miniraft.headlessName" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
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
{{- $shared := (.Values.global).imagePullSecrets }}
{{- with concat (.Values.imagePullSecrets | default list) (kindIs "slice" $shared | ternary $shared list) }}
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
securityContext: {{- include "miniraft.podSecurityContext" . | nindent 2 }}
{{- end }}

{{/* What all containers have in common */}}
{{- define "miniraft.container" -}}
image: {{ print (include "miniraft.repository" .) ":" (.Values.image.tag | default .Chart.AppVersion | include "miniraft.text") | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy | default "IfNotPresent" }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The pod template of a job or the web UI, up to its own part of `spec`. Takes (list $ COMPONENT). */}}
{{- define "miniraft.jobPod" -}}
{{- $jobs := (first .).Values.jobs | default dict -}}
metadata:
  labels: {{- merge (include "miniraft.selector" . | fromYaml) ($jobs.podLabels | default dict) | include "miniraft.texts" | nindent 4 }}
  {{- if eq (last .) "view" }}
  annotations: {{- include "miniraft.evictable" $jobs.podAnnotations | nindent 4 }}
  {{- else if $jobs.podAnnotations }}
  annotations: {{- include "miniraft.texts" $jobs.podAnnotations | nindent 4 }}
  {{- end }}
spec:
  {{- include "miniraft.pod" (first .) | nindent 2 }}
  {{- with $jobs.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  automountServiceAccountToken: false
{{- end }}

{{/*
The container of a job or the web UI. Without a CPU request, a busy node gives it almost no CPU time. It gets the
members' limits, because a ResourceQuota that requires limits admits no pod without them.
*/}}
{{- define "miniraft.jobContainer" -}}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") }}
{{- with pick ((.Values.resources).limits | default dict) "cpu" "memory" }}
  {{- if and .memory (lt (include "miniraft.text" .memory | include "miniraft.bytes" | int64) 268435456) }}
    {{- $_ := set . "memory" "256Mi" }}
  {{- end }}
  {{- $_ := set $resources "limits" . }}
{{- end }}
{{- include "miniraft.container" . }}
resources: {{- (.Values.jobs).resources | default $resources | toYaml | nindent 2 }}
{{- end }}

{{/* The variables, mount and volume with which boto3 trusts a private CA. Each takes the Secret's name. */}}
{{- define "miniraft.s3Env" -}}
{{ if . }}- {name: AWS_CA_BUNDLE, value: /certs/s3/ca.crt}{{ end }}
{{- end }}

{{- define "miniraft.s3Mount" -}}
{{ if . }}- {name: s3, mountPath: /certs/s3, readOnly: true}{{ end }}
{{- end }}

{{- define "miniraft.s3Volume" -}}
{{ if . }}- {name: s3, secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}}{{ end }}
{{- end }}

{{/* The variables, mounts and volumes with which etcdctl-py needs no flags. The first takes HOST:PORT. */}}
{{- define "miniraft.clientEnv" -}}
- {name: ETCDCTL_ENDPOINTS, value: "https://{{ . }}"}
- {name: ETCDCTL_CACERT, value: /certs/client/ca.crt}
- {name: ETCDCTL_CERT, value: /certs/client/tls.crt}
- {name: ETCDCTL_KEY, value: /certs/client/tls.key}
{{- end }}

{{/* The command that prints the link to the web UI */}}
{{- define "miniraft.linkCommand" -}}
kubectl --namespace {{ .Release.Namespace }} exec deployment/{{ include "miniraft.name" . }}-view -- cat /tmp/link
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

{{/* Adds to a pod's annotations that the cluster autoscaler may delete its emptyDir, which holds no data. */}}
{{- define "miniraft.evictable" -}}
{{- $own := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" }}
{{- mergeOverwrite $own (. | default dict) | include "miniraft.texts" }}
{{- end }}

{{/* The members' affinity. A user's replaces the preference for different nodes, but not the requirement. */}}
{{- define "miniraft.affinity" -}}
{{- $members := dict "matchLabels" (include "miniraft.selector" (list . "member") | fromYaml) }}
{{- $byNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
{{- $byZone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $members }}
{{- $preferred := list (dict "weight" 100 "podAffinityTerm" $byNode) (dict "weight" 50 "podAffinityTerm" $byZone) }}
{{- $default := dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $preferred) }}
{{- $affinity := .Values.affinity | default $default | deepCopy }}
{{- if eq (.Values.podAntiAffinityPreset | default "soft") "hard" }}
  {{- $apart := $affinity.podAntiAffinity | default dict }}
  {{- $required := $apart.requiredDuringSchedulingIgnoredDuringExecution | default list }}
  {{- $_ := set $apart "requiredDuringSchedulingIgnoredDuringExecution" (append $required $byNode) }}
  {{- $_ = set $affinity "podAntiAffinity" $apart }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{/* The claim of a member's volume */}}
{{- define "miniraft.claim" -}}
accessModes: [ReadWriteOnce]
{{- with include "miniraft.storageClass" . }}
storageClassName: {{ trimPrefix "-" . | quote }}
{{- end }}
resources:
  requests: {storage: {{ .Values.persistence.size }}}
{{- end }}
