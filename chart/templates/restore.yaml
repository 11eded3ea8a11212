{{- /*
A job restores the first member's volume as a cluster of one, before the StatefulSet exists; the others join it.
The pods know nothing of the snapshot. If an init container restored it, a first pod that lost its volume while
the others were down would start a second cluster with old data.
*/}}
{{- $name := include "miniraft.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $restore := .Values.restore | default dict }}
{{- $source := include "miniraft.restoredFrom" . }}
{{- $url := ($restore.s3).url }}
{{- $running := and $source (lookup "apps/v1" "StatefulSet" $namespace $name) }}

{{- if $running }}
{{- if ne $source (dig "metadata" "annotations" "miniraft/restored-from" "" $running) }}
  {{- fail (printf "%s exists, and a restore never replaces data: install under another name, or first uninstall it and delete its volume claims" $name) }}
{{- end }}

{{- else if ne (empty $url) (empty $restore.claim) }}
{{- if not (include "miniraft.seesCluster" .) }}
  {{- fail "helm template, and so Argo CD, cannot see whether the restore has happened, and would repeat it: use helm install to restore, and leave out the values of restore here" }}
{{- end }}
{{- if and $restore.claim (not (lookup "v1" "PersistentVolumeClaim" $namespace $restore.claim)) }}
  {{- fail (printf "restore.claim: found no PersistentVolumeClaim %s in the namespace %s: create it, or correct the name" $restore.claim $namespace) }}
{{- end }}
{{- $s3 := $restore.s3 | default dict }}
{{- $bucket := "^s3://[^/]+" }}
{{- $backups := (.Values.backup).s3 | default dict }}
{{- if and $url (eq (regexFind $bucket $url) (regexFind $bucket ($backups.url | default ""))) }}
  {{- $s3 = merge (deepCopy $s3) $backups }}
{{- end }}
{{- /* The job would wait for them in silence. A parent chart may make them in hooks of its own. */}}
{{- if not (include "miniraft.isDependency" .) }}
  {{- range list (list "Secret" $s3.secret) (list "Secret" $s3.caSecret) (list "ServiceAccount" (.Values.jobs).serviceAccountName) }}
    {{- if and (last .) (not (lookup "v1" (first .) $namespace (last . | default ""))) }}
      {{- fail (printf "the restore needs the %s %s, which is not in the namespace %s: create it, or correct the name" (first .) (last .) $namespace) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
  {{- if regexMatch (printf "^data-%s-[1-9][0-9]*$" $name) .metadata.name }}
    {{- fail (printf "the volume claim %s is left from an earlier %s, and a restore never replaces data: to go on with that data, leave out the values of restore; to restore, install under another name, or delete all claims data-%s-*" .metadata.name $name $name) }}
  {{- end }}
{{- end }}
{{- $claim := printf "data-%s-0" $name }}
{{- $peerUrl := printf "https://%s-0.%s:2380" $name (include "miniraft.domain" .) }}
{{- $found := lookup "v1" "PersistentVolumeClaim" $namespace $claim }}
{{- if dig "metadata" "deletionTimestamp" "" $found }}
  {{- fail (printf "the volume claim %s is being deleted, but a pod still uses it. If that is of an earlier restore, run `kubectl --namespace %s delete job %s-restore`. Repeat this command once the claim is gone" $claim $namespace $name) }}
{{- end }}
{{- /* Helm would delete a hook's claim that exists. After an install that failed, the next attempt may be an upgrade. */}}
{{- if not $found }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ quote $namespace }}
  labels: {{- include "miniraft.selector" (list . "member") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
spec: {{- include "miniraft.claim" . | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "miniraft.metadata" (list . "-restore" "restore") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  template:
    {{- include "miniraft.jobPod" (list . "restore") | nindent 4 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "miniraft.jobContainer" . | nindent 10 }}
          env:
            - {name: TMPDIR, value: /tmp}
            {{- include "miniraft.s3Env" $s3.caSecret | nindent 12 }}
          {{- with $s3.secret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          command:
            - python
            - -c
            - | {{- .Files.Get "files/restore.py" | trim | nindent 14 }}
          args:
            - /var/lib/miniraft
            - {{ empty $url | ternary (print "/backups/" ($restore.file | default "" | trimPrefix "/backups/")) $source | quote }}
            - --name={{ $name }}-0
            - --initial-cluster={{ $name }}-0={{ $peerUrl }}
            - --initial-advertise-peer-urls={{ $peerUrl }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/miniraft}
            - {name: tmp, mountPath: /tmp}
            {{- include "miniraft.s3Mount" $s3.caSecret | nindent 12 }}
            {{- if $restore.claim }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: {{ $claim }}}
        - name: tmp
          emptyDir: {}
        {{- include "miniraft.s3Volume" $s3.caSecret | nindent 8 }}
        {{- with $restore.claim }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
{{- end }}
