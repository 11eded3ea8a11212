{{- define "miniraft.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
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
{{ .Values.tls.memberSecret | default (printf "%s-member" (include "miniraft.name" .)) }}
{{- end }}

{{- define "miniraft.clientSecret" -}}
{{ .Values.tls.clientSecret | default (printf "%s-client" (include "miniraft.name" .)) }}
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
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{- toYaml $value | nindent 2 }}
{{- end }}
{{- end }}
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- end }}

{{/* What all containers have in common */}}
{{- define "miniraft.container" -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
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

{{/* The variables, mounts and volumes with which etcdctl-py needs no flags. The first takes a host. */}}
{{- define "miniraft.clientEnv" -}}
- {name: ETCDCTL_ENDPOINTS, value: "https://{{ . }}:2379"}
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
