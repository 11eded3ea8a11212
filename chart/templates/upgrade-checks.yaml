{{- /* Refuses an upgrade that would lose the majority or the volumes, or that Kubernetes would reject halfway. */}}
{{- $name := include "miniraft.name" . }}
{{- $kubectl := print "kubectl --namespace " .Release.Namespace }}
{{- $installed := include "miniraft.installedName" . }}
{{- if and $installed (ne $installed $name) }}
  {{- fail (printf "the members and their volumes are named %s, and %s would be a second, empty cluster: set fullnameOverride=%s, or restore a backup in a new release" $installed $name $installed) }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if $installed }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- $size := $claim.resources.requests.storage }}
{{- $class := $claim.storageClassName | default "" }}
{{- $desired := $.Values.persistence }}
{{- if or (ne (include "miniraft.bytes" $size) (include "miniraft.bytes" $desired.size)) (ne $class (include "miniraft.storageClass" $ | trimPrefix "-")) }}
  {{- fail (printf "Kubernetes lets no upgrade change persistence, which is size=%s and storageClass=%q. To use the new values for new volumes, run `%s delete statefulset %s --cascade=orphan`, which stops no pod, and upgrade again. A claim that is Pending stays so until you delete it and its pod" $size $class $kubectl $name) }}
{{- end }}
{{- if ne .spec.serviceName (include "miniraft.headlessName" $) }}
  {{- fail (printf "Kubernetes lets no upgrade change the pods' host names: set service.headlessName=%s" .spec.serviceName) }}
{{- end }}

{{- /* Kubernetes stops the pods from the last to the first, whether or not earlier ones are down. */}}
{{- $pods := include "miniraft.pods" $ | fromYaml }}
{{- $spare := div (sub .spec.replicas 1) 2 }}
{{- if and $spare (eq (len $pods.down) (int $spare)) $.Values.replicas (ne .spec.updateStrategy.type "OnDelete") }}
{{- $lastDown := last $pods.down }}
{{- range reverse $pods.unguarded }}
{{- if gt . $lastDown }}
  {{- fail (printf "%s is not ready, so the cluster would lose its majority when this upgrade stops %s, which is from an earlier chart and cannot wait. See `%s describe pod %s`, and upgrade once it is ready. If only this upgrade can fix it, see \"From chart 0.5.0 or earlier\" in docs/operating/helm.md" $lastDown . $kubectl $lastDown) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
