{{/* Compares a running etcd of another chart with this chart's values, for another-chart.yaml. */}}

{{/*
A container's settings in JSON, by the names of their variables. Takes (list $ CONTAINER).
--max-txn-ops=5 becomes ETCD_MAX_TXN_OPS.
*/}}
{{- define "miniraft.settingsOf" -}}
{{- $namespace := (first .).Release.Namespace }}
{{- $container := last . }}
{{- $settings := dict }}
{{- range $container.envFrom }}
  {{- with .configMapRef }}
    {{- range $key, $value := (lookup "v1" "ConfigMap" $namespace .name).data }}{{ $_ := set $settings $key $value }}{{ end }}
  {{- end }}
  {{- with .secretRef }}
    {{- range $key, $value := (lookup "v1" "Secret" $namespace .name).data }}{{ $_ := set $settings $key (b64dec $value) }}{{ end }}
  {{- end }}
{{- end }}
{{- range $container.env }}
  {{- $value := kindIs "float64" .value | ternary (int64 .value) .value | default "" | toString }}
  {{- with (.valueFrom).configMapKeyRef }}{{ $value = dig "data" .key "" (lookup "v1" "ConfigMap" $namespace .name) }}{{ end }}
  {{- with (.valueFrom).secretKeyRef }}{{ $value = dig "data" .key "" (lookup "v1" "Secret" $namespace .name) | b64dec }}{{ end }}
  {{- $_ := set $settings .name $value }}
{{- end }}
{{- $words := concat ($container.command | default list) ($container.args | default list) | join " " }}
{{- range regexFindAll "--[a-z-]+[= ]+[^-\\s]\\S*" $words -1 }}
  {{- $flag := regexSplit "[= ]+" (trimPrefix "--" .) 2 }}
  {{- $_ := merge $settings (dict (print "ETCD_" (first $flag | upper | replace "-" "_")) (last $flag | trimAll "\"'")) }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* What this chart cannot keep, as a JSON list. Takes (list $ STATEFULSET-SPEC SETTINGS SERVICE). */}}
{{- define "miniraft.migrationBlockers" -}}
{{- $spec := index . 1 }}
{{- $settings := index . 2 }}
{{- $service := (index . 3).spec | default dict }}
{{- $found := list }}
{{- $hasFile := or $settings.ETCD_CONFIG_FILE (keys $settings | join " " | contains "ETCD_CFG_") }}
{{- range $spec.template.spec.volumes }}{{ $hasFile = or $hasFile (has .name (list "configuration" "etcd-config")) }}{{ end }}
{{- if $hasFile }}{{ $found = append $found "its settings are in a configuration file, which this chart cannot compare" }}{{ end }}
{{- if $settings.ETCD_WAL_DIR }}{{ $found = append $found "its WAL is in a separate directory" }}{{ end }}
{{- with $settings.ETCD_LISTEN_CLIENT_URLS }}
  {{- if not (regexMatch ":2379(,|$)" .) }}{{ $found = append $found "its pods serve clients on another port than 2379" }}{{ end }}
{{- end }}
{{- range list "loadBalancerIP" "loadBalancerClass" "externalIPs" }}
  {{- if get $service . }}{{ $found = append $found (printf "its Service has %s, which this chart cannot set" .) }}{{ end }}
{{- end }}
{{- if eq "None" (toString $service.clusterIP) }}{{ $found = append $found "its Service for clients is headless" }}{{ end }}
{{- $hasTls := contains "https://" (get $settings "ETCD_LISTEN_CLIENT_URLS") }}
{{- if and $hasTls (not $settings.ETCD_TRUSTED_CA_FILE) (eq "yes" (get $settings "ALLOW_NONE_AUTHENTICATION")) }}
  {{- $found = append $found "its TLS clients have neither a certificate nor a password" }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{/* The values that keep its clients working, as a JSON list of steps. Takes the same list. */}}
{{- define "miniraft.migrationSteps" -}}
{{- $root := first . }}
{{- $values := $root.Values }}
{{- $namespace := $root.Release.Namespace }}
{{- $spec := index . 1 }}
{{- $settings := index . 2 }}
{{- $service := index . 3 }}
{{- $steps := list }}

{{- if ne (toString $spec.serviceName) (include "miniraft.headlessName" $root) }}
  {{- $steps = append $steps (printf "Set service.headlessName=%s, or the pods' host names change" $spec.serviceName) }}
{{- end }}
{{- with get $settings "ETCD_CLUSTER_DOMAIN" | splitList ".svc." | last }}
  {{- if ne . $values.clusterDomain }}{{ $steps = append $steps (printf "Set clusterDomain=%s" .) }}{{ end }}
{{- end }}
{{- with $service.spec }}
  {{- $ours := merge (deepCopy ($values.service | default dict)) (dict "type" "ClusterIP" "port" 2379) }}
  {{- $desired := dict "type" .type "port" (first .ports).port "loadBalancerSourceRanges" .loadBalancerSourceRanges }}
  {{- if eq .type "NodePort" }}{{ $_ := set $desired "nodePort" (first .ports).nodePort }}{{ end }}
  {{- range $key, $value := $desired }}
    {{- if and $value (ne (toJson $value) (toJson (get $ours $key))) }}
      {{- $steps = append $steps (printf "Set service.%s to %s, as in its Service" $key (toJson $value)) }}
    {{- end }}
  {{- end }}
  {{- if eq .type "LoadBalancer" }}
    {{- range $key, $value := $service.metadata.annotations }}
      {{- if not (or (regexMatch "helm\\.sh/|^kubectl\\." $key) (hasKey ($ours.annotations | default dict) $key)) }}
        {{- $steps = append $steps (printf "Add %s: %q to service.annotations, or the load balancer may change" $key $value) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $policy := lookup "networking.k8s.io/v1" "NetworkPolicy" $namespace (include "miniraft.name" $root) }}
{{- if and (contains "\"from\"" (toJson $policy.spec)) (not ($values.networkPolicy).enabled) }}
  {{- $steps = append $steps "Set networkPolicy.enabled=true and networkPolicy.clients, because its policy admits only some clients" }}
{{- end }}

{{- $tls := $values.tls | default dict }}
{{- $urls := get $settings "ETCD_LISTEN_CLIENT_URLS" }}
{{- if and (contains "http://" $urls) (not $tls.plaintextClients) }}
  {{- $steps = append $steps "Set tls.plaintextClients=true, because its clients use no TLS" }}
{{- end }}
{{- if and (contains "https://" $urls) (not $settings.ETCD_TRUSTED_CA_FILE) (not $tls.optionalClientCertificate) }}
  {{- $steps = append $steps "Set tls.optionalClientCertificate=true, because its clients need no certificate" }}
{{- end }}
{{- if and (contains "https://" $urls) $settings.ETCD_CERT_FILE }}
  {{- $secret := dict }}
  {{- range $spec.template.spec.volumes }}
    {{- if and (eq .name "etcd-client-certs") .secret }}{{ $secret = lookup "v1" "Secret" $namespace .secret.secretName }}{{ end }}
  {{- end }}
  {{- $theirCa := dig "data" (base ($settings.ETCD_TRUSTED_CA_FILE | default "ca.crt")) "" $secret | b64dec | nospace }}
  {{- $ourCa := "" }}
  {{- with $tls.memberSecret }}{{ $ourCa = dig "data" "ca.crt" "" (lookup "v1" "Secret" $namespace .) | b64dec | nospace }}{{ end }}
  {{- $issuer := dig "metadata" "annotations" "cert-manager.io/issuer-name" "" $secret }}
  {{- $isSameIssuer := and $issuer (eq $issuer (toString ($tls.issuerRef).name)) }}
  {{- if not (or $isSameIssuer (and $ourCa (contains $theirCa $ourCa))) }}
    {{- $steps = append $steps "Set tls.memberSecret and tls.clientSecret to Secrets from the CA that its clients trust, with that CA in ca.crt" }}
  {{- end }}
{{- end }}
{{- if and (eq "yes" (get $settings "ALLOW_NONE_AUTHENTICATION")) ($values.auth).rootPasswordSecret }}
  {{- $steps = append $steps "Leave out auth.rootPasswordSecret, because its clients have no password" }}
{{- end }}

{{- $ourSettings := include "miniraft.settingsOf" (list $root (dict "env" $values.extraEnv "args" $values.extraArgs)) | fromJson }}
{{- range list "quota-backend-bytes" "max-request-bytes" "max-txn-ops" "auto-compaction-mode" }}
  {{- $variable := print "ETCD_" (upper . | replace "-" "_") }}
  {{- $theirs := get $settings $variable }}
  {{- $ours := get $ourSettings $variable }}
  {{- $isRaised := and (gt (int64 $theirs) 0) (gt (int64 $ours) (int64 $theirs)) }}
  {{- if not (or (has $theirs (list "" "0" "periodic" $ours)) $isRaised) }}
    {{- $steps = append $steps (printf "Add --%s=%s to extraArgs" . $theirs) }}
  {{- end }}
{{- end }}
{{- with $settings.ETCD_AUTO_COMPACTION_RETENTION }}
  {{- if ne . (toString $values.autoCompactionRetention) }}{{ $steps = append $steps (printf "Set autoCompactionRetention to %q" .) }}{{ end }}
{{- end }}
{{- toJson $steps }}
{{- end }}
