{{- $selector := include "miniraft.selector" (list . "member") }}
{{- $service := .Values.service | default dict -}}
# For clients: leads to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "miniraft.metadata" (list . "" "client") | nindent 2 }}
  {{- with $service.annotations }}
  annotations: {{- include "miniraft.texts" . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - name: client
      port: {{ include "miniraft.port" . }}
      targetPort: client
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
# Gives each pod its host name, also before it is ready: members get ready by reaching each other.
apiVersion: v1
kind: Service
metadata:
  {{- set (include "miniraft.metadata" (list . "" "member") | fromYaml) "name" (include "miniraft.headlessName" .) | toYaml | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
{{- if (.Values.serviceMonitor).enabled }}
---
{{- $metadata := include "miniraft.metadata" (list . "" "member") | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- merge $metadata (dict "labels" (include "miniraft.texts" .Values.serviceMonitor.labels | fromYaml)) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  endpoints:
    - port: metrics
      {{- /* etcd's alerts select jobs with "etcd" in their name. The operator names a job after its Service. */}}
      {{- $job := list (dict "action" "replace" "targetLabel" "job" "replacement" (print (include "miniraft.name" .) "-etcd")) }}
      {{- if contains "etcd" (include "miniraft.headlessName" .) }}{{ $job = list }}{{ end }}
      {{- with concat $job (.Values.serviceMonitor.relabelings | default list) }}
      relabelings: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
