{{- $selector := include "miniraft.selector" (list . "member") -}}
# For clients: leads to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "miniraft.metadata" (list . "" "client") | nindent 2 }}
spec:
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# Gives each pod its host name, also before it is ready: members get ready by reaching each other.
apiVersion: v1
kind: Service
metadata:
  {{- include "miniraft.metadata" (list . "-members" "member") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
{{- if .Values.serviceMonitor.enabled }}
---
{{- $metadata := include "miniraft.metadata" (list . "" "member") | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- merge $metadata (dict "labels" .Values.serviceMonitor.labels) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  endpoints:
    - port: metrics
{{- end }}
