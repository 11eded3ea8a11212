{{- $name := include "miniraft.name" . }}
{{- $metadata := include "miniraft.metadata" (list . "" "member") -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  # To tell a restart from a removal
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ quote $name }}]
    verbs: [get]
  # To replace the outdated pods that hold up a rollout
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{- range until 9 }}
      - {{ $name }}-{{ . }}
      {{- end }}
    verbs: [get, delete]
  # To wait for no pod in a namespace that is being deleted
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [{{ quote .Release.Namespace }}]
    verbs: [get]
  # To avoid bootstrapping a new cluster beside the volumes of pods that were scaled away
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: {{- range until 9 }}
      - data-{{ $name }}-{{ . }}
      {{- end }}
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $name }}, namespace: {{ quote .Release.Namespace }}}
