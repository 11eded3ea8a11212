{{- if (.Values.networkPolicy).enabled }}
{{- $members := include "miniraft.selector" (list . "member") -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "miniraft.metadata" (list . "" "member") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $members | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}]
      from:
        # The chart's jobs, and the web UI
        - podSelector:
            matchLabels: {{- omit (fromYaml $members) "app.kubernetes.io/component" | toYaml | nindent 14 }}
        {{- .Values.networkPolicy.clients | default (list (dict "podSelector" dict)) | toYaml | nindent 8 }}
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels: {{- $members | nindent 14 }}
    # Metrics and probes show no keys.
    - ports: [{port: 2381}]
{{- end }}
