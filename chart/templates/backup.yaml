{{- $backup := .Values.backup | default dict }}
{{- if or $backup.claim ($backup.s3).url -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "miniraft.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  schedule: {{ $backup.schedule | default "0 * * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that cannot start must not keep all later ones from starting.
      activeDeadlineSeconds: 3600
      template:
        {{- include "miniraft.jobPod" (list . "backup") | nindent 8 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "miniraft.jobContainer" . | nindent 14 }}
              command:
                - etcdctl-py
                - backup
                - {{ ($backup.s3).url | default "/backups" | quote }}
                {{- with $backup.keep }}
                - --keep={{ include "miniraft.text" . }}
                {{- end }}
              env:
                {{- include "miniraft.clientEnv" (include "miniraft.address" .) | nindent 16 }}
                {{- include "miniraft.s3Env" ($backup.s3).caSecret | nindent 16 }}
              {{- with ($backup.s3).secret }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              volumeMounts:
                {{- include "miniraft.clientMounts" . | nindent 16 }}
                {{- include "miniraft.s3Mount" ($backup.s3).caSecret | nindent 16 }}
                {{- if $backup.claim }}
                - {name: backups, mountPath: /backups}
                {{- end }}
          volumes:
            {{- include "miniraft.clientVolumes" . | nindent 12 }}
            {{- include "miniraft.s3Volume" ($backup.s3).caSecret | nindent 12 }}
            {{- with $backup.claim }}
            - name: backups
              persistentVolumeClaim: {claimName: {{ quote . }}}
            {{- end }}
{{- end }}
