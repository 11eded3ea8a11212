{{- /* What values.schema.json cannot say, or not with a remedy. This file yields no object. */}}
{{- $name := include "miniraft.name" . }}
{{- $tls := .Values.tls | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $image := .Values.image }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,43}[a-z0-9])?$" $name) }}
  {{- fail (printf "%q cannot name a Service and a CronJob: choose a release name or a fullnameOverride that begins with a letter, and has at most 45 small letters, digits and hyphens" $name) }}
{{- end }}
{{- if ne (empty $tls.memberSecret) (empty $tls.clientSecret) }}
  {{- fail "set both tls.memberSecret and tls.clientSecret, or neither: each must trust the other's CA" }}
{{- end }}
{{- if and $tls.memberSecret (or $tls.issuerRef $tls.extraHosts) }}
  {{- fail "tls.issuerRef and tls.extraHosts have no effect on your own Secrets: remove them, or tls.memberSecret and tls.clientSecret" }}
{{- end }}
{{- if and $tls.issuerRef (not $tls.issuerRef.name) }}
  {{- fail "tls.issuerRef names no issuer: set tls.issuerRef.name" }}
{{- end }}
{{- if and (.Values.backup).claim ((.Values.backup).s3).url }}
  {{- fail "backups go to one place: set backup.claim or backup.s3.url, not both" }}
{{- end }}
{{- if and $restore.file (not $restore.claim) (not ($restore.s3).url) }}
  {{- fail "restore.file needs its place: set restore.claim or restore.s3.url" }}
{{- end }}
{{- if and $restore.claim ($restore.s3).url }}
  {{- fail "a restore reads from one place: set restore.claim or restore.s3.url, not both" }}
{{- end }}
{{- if and $tls.optionalClientCertificate (not (.Values.auth).rootPasswordSecret) }}
  {{- fail "clients without a certificate need a password: with tls.optionalClientCertificate, set auth.rootPasswordSecret" }}
{{- end }}
{{- if regexMatch "^[^@]*:[^/@]*$" $image.repository }}
  {{- fail (printf "image.repository has a tag: put the end of %s in image.tag" $image.repository) }}
{{- end }}
{{- if or (regexMatch "(^|/)bitnami[a-z]*/etcd$" $image.repository) (contains "-debian-" (toString $image.tag) | and (hasPrefix "3." (toString $image.tag))) }}
  {{- fail "image names Bitnami's etcd, which this chart cannot run: set image.repository and image.tag to an image of miniraft" }}
{{- end }}
{{- if and (kindIs "float64" $image.tag) (contains "." (toJson $image.tag)) }}
  {{- fail (printf "image.tag is the number %v, and YAML reads 1.10 as 1.1: put it in quotes" $image.tag) }}
{{- end }}
{{- range keys (include "miniraft.selector" (list . "member") | fromYaml) }}
  {{- if or (hasKey ($.Values.podLabels | default dict) .) (hasKey (($.Values.jobs).podLabels | default dict) .) }}
    {{- fail (printf "the chart finds its pods by the label %s: remove it from podLabels and jobs.podLabels" .) }}
  {{- end }}
{{- end }}
{{- $service := .Values.service | default dict }}
{{- if eq $name (include "miniraft.headlessName" .) }}
  {{- fail (printf "%s is the Service for clients: choose another service.headlessName" $name) }}
{{- end }}
{{- if and $service.nodePort (not (has $service.type (list "NodePort" "LoadBalancer"))) }}
  {{- fail "service.nodePort needs service.type=NodePort or LoadBalancer" }}
{{- end }}
{{- if and $service.loadBalancerSourceRanges (ne (toString $service.type) "LoadBalancer") }}
  {{- fail "service.loadBalancerSourceRanges needs service.type=LoadBalancer" }}
{{- end }}
