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
          # The web UI has no TLS, so no other pod may reach it. The viewer's lines would put its secret and keys in the log.
          command: [sh, -c, "exec miniraft view --plain --listen=127.0.0.1:2378 >/dev/null"]
          env: {{- include "miniraft.clientEnv" (include "miniraft.address" .) | nindent 12 }}
            - {name: MINIRAFT_LINK_FILE, value: /tmp/link}
            - {name: MINIRAFT_LINK_COMMAND, value: {{ include "miniraft.linkCommand" . | quote }}}
          volumeMounts: {{- include "miniraft.clientMounts" . | nindent 12 }}
      volumes: {{- include "miniraft.clientVolumes" . | nindent 8 }}
{{- end }}
