{{- /*
Refuses to take the place of a running etcd: Helm would switch its Service before Kubernetes rejects the StatefulSet.
Helm renders the files from z to a, so this refusal also says that the values have passed all other checks.
*/}}
{{- if not (include "miniraft.installedName" .) }}
{{- $name := include "miniraft.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $kubectl := print "kubectl --namespace " $namespace }}
{{- $manual := "docs/operating/from-bitnami.md" }}
{{- $claims := (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}

{{- $theirs := dict }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
  {{- $isReplaced := and (include "miniraft.isOfRelease" (list $ .)) (not (include "miniraft.isDependency" $)) }}
  {{- if and (not (include "miniraft.isOurs" .)) (or (eq .metadata.name $name) $isReplaced) }}
    {{- $theirs = . }}
  {{- end }}
{{- end }}

{{- /* Under a name that nobody has chosen, the members would start empty beside the volumes of this release's etcd. */}}
{{- $theirName := dig "metadata" "name" "" $theirs }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $name) }}
{{- $hasTheirVolume := and $claim (include "miniraft.isEtcds" $claim) }}
{{- range $claims }}
  {{- $labels := .metadata.labels | default dict }}
  {{- if and (not $claim) (regexMatch "^data-.+-0$" .metadata.name) (eq $.Release.Name (get $labels "app.kubernetes.io/instance")) }}
    {{- if and (include "miniraft.isEtcds" .) (not $.Values.fullnameOverride) }}
      {{- $theirName = .metadata.name | trimPrefix "data-" | trimSuffix "-0" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and $theirName (ne $theirName $name) }}
  {{- fail (printf "this release's etcd and its volumes are named %s, and %s would be a second, empty cluster. Nothing was changed. To move the data, set fullnameOverride=%s and follow %s. For a second cluster, install a new release with a fullnameOverride of its own" $theirName $name $theirName $manual) }}
{{- end }}

{{- $steps := list }}
{{- if or $theirs $hasTheirVolume }}
  {{- /* An upgrade deletes what only the other chart had. */}}
  {{- $secret := (.Values.auth).rootPasswordSecret | default "" }}
  {{- range concat ($claims | default list) ((lookup "v1" "Secret" $namespace "").items | default list) }}
    {{- $isNeeded := or (eq .kind "PersistentVolumeClaim") (eq .metadata.name $secret) (hasKey (.data | default dict) "etcd-root-password") }}
    {{- $isTheirs := hasPrefix $name .metadata.name | and (include "miniraft.isOfRelease" (list $ .)) (not (include "miniraft.isOurs" .)) }}
    {{- if and $isNeeded $isTheirs (ne "keep" (dig "annotations" "helm.sh/resource-policy" "" .metadata)) }}
      {{- $steps = append $steps (printf "Keep Helm from deleting %s: `%s annotate %s %s helm.sh/resource-policy=keep`" .metadata.name $kubectl (lower .kind) .metadata.name) }}
    {{- end }}
  {{- end }}
  {{- $key := include "miniraft.rootPasswordKey" . }}
  {{- if and $secret (not (dig "data" $key "" (lookup "v1" "Secret" $namespace $secret))) }}
    {{- $steps = append $steps (printf "Correct auth.rootPasswordSecret and auth.rootPasswordKey: no Secret %s has the key %s" $secret $key) }}
  {{- end }}
{{- end }}

{{- with $theirs.spec }}
  {{- $container := first .template.spec.containers }}
  {{- $variables := include "miniraft.settingsOf" (list $ $container) | fromJson }}
  {{- $compared := list $ . $variables (lookup "v1" "Service" $namespace $name) }}
  {{- $dataDir := get $variables "ETCD_DATA_DIR" }}
  {{- $isInPlace := false }}
  {{- range $container.volumeMounts }}
    {{- $isInPlace = or $isInPlace (and (eq .name "data") (not .subPath) (eq (clean $dataDir) (clean (print .mountPath "/data")))) }}
  {{- end }}
  {{- $hasClaims := false }}
  {{- range .volumeClaimTemplates }}{{ $hasClaims = or $hasClaims (eq .metadata.name "data") }}{{ end }}
  {{- $blockers := include "miniraft.migrationBlockers" $compared | fromJsonArray }}
  {{- if not (and $isInPlace $hasClaims) }}
    {{- $blockers = append $blockers (printf "its data is not in the directory `data` of claims data-%s-N" $name) }}
  {{- end }}
  {{- if $blockers }}
    {{- fail (printf "the StatefulSet %s is from another chart, and %s. Nothing was changed. Leave it running, and see \"With a snapshot\" in %s" $name (join ", and " $blockers) $manual) }}
  {{- end }}
  {{- if has (get $variables "ETCD_DISASTER_RECOVERY" | lower) (list "yes" "true" "1") }}
    {{- $steps = append $steps "Upgrade the other chart with disasterRecovery.enabled=false, or a rollback replaces the data with its last snapshot" }}
  {{- end }}
  {{- if eq "Delete" (dig "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" .) }}
    {{- $steps = append $steps "Upgrade the other chart with persistentVolumeClaimRetentionPolicy.whenDeleted=Retain, or its volumes are deleted with it" }}
  {{- end }}
  {{- if ($container.lifecycle).preStop }}
    {{- $steps = append $steps "Upgrade the other chart with removeMemberOnContainerTermination=false, and without a preStop hook, which may remove the members as they stop" }}
  {{- end }}
  {{- if lt (int $.Values.replicas) (int .replicas) }}
    {{- $steps = append $steps (printf "Set replicas=%d, and scale down only after the migration" (int .replicas)) }}
  {{- end }}
  {{- if lt (int ($theirs.status).updatedReplicas) (int ($theirs.status).replicas) }}
    {{- $steps = append $steps (printf "Wait until all its pods have the current settings: `%s rollout status statefulset/%s`" $kubectl $name) }}
  {{- end }}
  {{- $steps = concat $steps (include "miniraft.migrationSteps" $compared | fromJsonArray) }}
  {{- if not $steps }}
    {{- fail (printf "the StatefulSet %s is from another chart, and must be gone before this one takes its volumes. Nothing was changed, and nothing else is in the way. Save a snapshot, run `%s delete statefulset %s --cascade=foreground`, and repeat this command: see %s" $name $kubectl $name $manual) }}
  {{- end }}
{{- else }}
  {{- with lookup "v1" "Pod" $namespace (print $name "-0") }}
    {{- if not (or (include "miniraft.isOurs" .) .metadata.deletionTimestamp) }}
      {{- $steps = append $steps (printf "Stop the pods of the other StatefulSet, such as %s-0, which would lose their clients" $name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if $steps }}
  {{- fail (printf "%s is from another chart. Nothing was changed. To move it as in %s, first do this, and repeat this command:\n- %s" $name $manual (join "\n- " $steps)) }}
{{- end }}
{{- end }}
