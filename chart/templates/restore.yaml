{{- /*
A job restores the first member's volume as a cluster of one, before the StatefulSet exists; the others join it.
The pods know nothing of the snapshot. If an init container restored it, a first pod that lost its volume while
the others were down would start a second cluster with old data.
*/}}
{{- $name := include "miniraft.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $restore := .Values.restore }}
{{- $running := and $restore.file (lookup "apps/v1" "StatefulSet" $namespace $name) }}

{{- if $running }}
{{- if ne $restore.file (dig "metadata" "annotations" "miniraft/restored-from" "" $running) }}
  {{- fail (printf "%s exists, and a restore never replaces data: install under another name, or first uninstall it and delete its volume claims" $name) }}
{{- end }}

{{- else if and $restore.file $restore.claim }}
{{- /* This also stops tools that render without asking the cluster, and would run the hooks again and again. */}}
{{- if not (lookup "v1" "PersistentVolumeClaim" $namespace $restore.claim) }}
  {{- fail (printf "restore.claim: found no PersistentVolumeClaim %s in the namespace %s: create it, and use helm install, because helm template cannot look for it" $restore.claim $namespace) }}
{{- end }}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
  {{- if regexMatch (printf "^data-%s-[1-9][0-9]*$" $name) .metadata.name }}
    {{- fail (printf "the volume claim %s is left from an earlier %s, and a restore never replaces data: to go on with that data, leave out restore.claim and restore.file; to restore, install under another name, or delete all claims data-%s-*" .metadata.name $name $name) }}
  {{- end }}
{{- end }}
{{- $claim := printf "data-%s-0" $name }}
{{- $url := printf "https://%s-0.%s:2380" $name (include "miniraft.domain" .) }}
{{- /* Helm would delete a hook's claim that exists. After an install that failed, the next attempt may be an upgrade. */}}
{{- if not (lookup "v1" "PersistentVolumeClaim" $namespace $claim) }}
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
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "miniraft.selector" (list . "restore") | nindent 8 }}
    spec:
      {{- include "miniraft.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "miniraft.container" . | nindent 10 }}
          {{- include "miniraft.smallResources" . | nindent 10 }}
          command: [etcdutl-py, snapshot, restore, {{ print "/backups/" $restore.file | quote }}]
          args:
            - --data-dir=/var/lib/miniraft/data
            - --name={{ $name }}-0
            - --initial-cluster={{ $name }}-0={{ $url }}
            - --initial-advertise-peer-urls={{ $url }}
            # Watchers of the earlier cluster must not see revisions decrease.
            - --bump-revision=1000000000
            - --mark-compacted
          volumeMounts:
            - {name: data, mountPath: /var/lib/miniraft}
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: {{ $claim }}}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote $restore.claim }}}
{{- end }}
