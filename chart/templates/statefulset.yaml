{{- $name := include "miniraft.name" . }}
{{- $domain := include "miniraft.domain" . }}
{{- $passwordSecret := (.Values.auth).rootPasswordSecret }}
{{- $selector := include "miniraft.selector" (list . "member") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "miniraft.metadata" (list . "" "member") | nindent 2 }}
  {{- with include "miniraft.restoredFrom" . }}
  annotations:
    miniraft/restored-from: {{ quote . }}
  {{- end }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "miniraft.headlessName" . }}
  # No member is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  # Nothing in here depends on the number of replicas, so scaling restarts no pod.
  template:
    metadata:
      labels: {{- merge (fromYaml $selector) (.Values.podLabels | default dict) | include "miniraft.texts" | nindent 8 }}
      annotations: {{- include "miniraft.evictable" .Values.podAnnotations | nindent 8 }}
    spec:
      {{- include "miniraft.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      # A member stops within seconds, unless the others lack a majority without it.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 604800 | int }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      affinity: {{- include "miniraft.affinity" . | nindent 8 }}
      containers:
        - name: miniraft
          {{- include "miniraft.container" . | nindent 10 }}
          command: [miniraft]
          args:
            - --statefulset={{ $name }}
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/miniraft/data
            - --listen-client-urls=https://0.0.0.0:2379{{ if (.Values.tls).plaintextClients }},http://0.0.0.0:2379{{ end }}
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=https://$(POD_NAME).{{ $domain }}:2379
            - --initial-advertise-peer-urls=https://$(POD_NAME).{{ $domain }}:2380
            - --client-cert-auth
            {{- if (.Values.tls).optionalClientCertificate }}
            - --client-cert-optional
            {{- end }}
            - --cert-file=/certs/member/tls.crt
            - --key-file=/certs/member/tls.key
            - --trusted-ca-file=/certs/member/ca.crt
            - --peer-client-cert-auth
            - --peer-cert-file=/certs/member/tls.crt
            - --peer-key-file=/certs/member/tls.key
            - --peer-trusted-ca-file=/certs/member/ca.crt
            # Clients' certificates have the same CA, but not this name.
            - --peer-cert-allowed-hostname={{ $name }}-0.{{ $domain }}
            - --auto-compaction-retention={{ .Values.autoCompactionRetention | default 0 }}
            - --auto-defragment
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: MINIRAFT_POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: MINIRAFT_POD_REVISION
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['controller-revision-hash']"}
            {{- if $passwordSecret }}
            - {name: MINIRAFT_ROOT_PASSWORD_FILE, value: /secrets/root/password}
            {{- end }}
            {{- include "miniraft.clientEnv" "localhost:2379" | nindent 12 }}
            {{- include "miniraft.memoryEnv" . | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- include "miniraft.withTextValues" . | nindent 12 }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Opening a large keyspace takes minutes.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 1800
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{- .Values.resources | default dict | toYaml | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/miniraft}
            - {name: member, mountPath: /certs/member, readOnly: true}
            {{- if $passwordSecret }}
            - {name: root, mountPath: /secrets/root, readOnly: true}
            {{- end }}
            {{- include "miniraft.clientMounts" . | nindent 12 }}
      volumes:
        - name: member
          secret: {secretName: {{ include "miniraft.memberSecret" . | quote }}, defaultMode: 288}  # 0440
        {{- if $passwordSecret }}
        - name: root
          secret:
            secretName: {{ quote $passwordSecret }}
            items: [{key: {{ include "miniraft.rootPasswordKey" . | quote }}, path: password}]
            defaultMode: 288
            # Only a new cluster needs this Secret: a member that restarts has the password in its data.
            optional: true
        {{- end }}
        {{- include "miniraft.clientVolumes" . | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "miniraft.claim" . | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "miniraft.metadata" (list . "" "member") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
