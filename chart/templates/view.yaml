{{- if (.Values.view).enabled }}
{{- $selector := include "miniraft.selector" (list . "view") -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "miniraft.metadata" (list . "-view" "view") | nindent 2 }}
spec:
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    {{- include "miniraft.jobPod" (list . "view") | nindent 4 }}
      containers:
        - name: view
          {{- include "miniraft.jobContainer" . | nindent 10 }}
          # The web UI has no login, so no other pod may reach it. The viewer's lines would put keys in the log.
          command: [sh, -c, "exec miniraft view --plain --listen=127.0.0.1:2378 >/dev/null"]
          env: {{- include "miniraft.clientEnv" (include "miniraft.address" .) | nindent 12 }}
          volumeMounts: {{- include "miniraft.clientMounts" . | nindent 12 }}
      volumes: {{- include "miniraft.clientVolumes" . | nindent 8 }}
{{- end }}
