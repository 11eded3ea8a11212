{{- /* What values.schema.json cannot say, or not with a remedy. This file yields no object. */}}
{{- $name := include "miniraft.name" . }}
{{- $tls := .Values.tls }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,43}[a-z0-9])?$" $name) }}
  {{- fail (printf "%q cannot name a Service and a CronJob: choose a release name or a fullnameOverride that begins with a letter, and has at most 45 small letters, digits and hyphens" $name) }}
{{- end }}
{{- if ne (empty $tls.memberSecret) (empty $tls.clientSecret) }}
  {{- fail "set both tls.memberSecret and tls.clientSecret, or neither: each must trust the other's authority" }}
{{- end }}
{{- if and $tls.memberSecret (or $tls.issuerRef $tls.extraHosts) }}
  {{- fail "tls.issuerRef and tls.extraHosts have no effect on your own Secrets: remove them, or tls.memberSecret and tls.clientSecret" }}
{{- end }}
{{- if and $tls.issuerRef (not $tls.issuerRef.name) }}
  {{- fail "tls.issuerRef names no issuer: set tls.issuerRef.name" }}
{{- end }}
{{- if and .Values.backup.claim .Values.backup.s3.url }}
  {{- fail "backups go to one place: set backup.claim or backup.s3.url, not both" }}
{{- end }}
{{- if ne (empty .Values.restore.claim) (empty .Values.restore.file) }}
  {{- fail "set both restore.claim and restore.file, or neither" }}
{{- end }}
