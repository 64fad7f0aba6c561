{{/*
How the cloud tier is laid out, as JSON:

  replicas    the number of pods
  claim       the claim that all pods mount, or "" if each has its own
  oneHost     whether only one host can mount that claim
  sharedLake  whether a node may leave a row to any one of the pods

`--reuse-values` keeps the defaults of the installed chart, so every value that 0.1.0 lacked may be absent.
*/}}
{{- define "verge.cloudLayout" -}}
{{- $name := printf "%s-cloud" (include "verge.fullname" .) -}}
{{- $storage := .Values.cloud.storage -}}
{{- $dir := dig "lake" "dir" "" .Values.cloud.config | default "" -}}
{{- $inBucket := hasPrefix "s3://" $dir -}}
{{- $elsewhere := or $inBucket (and (isAbs $dir) (not (hasPrefix "/var/lib/verge/" (printf "%s/" (clean $dir))))) -}}
{{- /* Claims outlive `helm uninstall`. Without a cluster, as under `helm template`, none is found. */ -}}
{{- $first := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) -}}
{{- $second := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" $name) -}}

{{- $claim := default "" $storage.existingClaim -}}
{{- if and $claim $storage.perPod -}}
{{- fail "cloud.storage: set either existingClaim or perPod" -}}
{{- else if not (or $claim $storage.perPod $elsewhere $first) -}}
{{- $claim = printf "%s-lake" (include "verge.fullname" .) -}}
{{- end -}}

{{- /* A release that has only ever had one pod has no certificate for a second. */ -}}
{{- $replicas := 1 -}}
{{- if or $claim (and $inBucket (not $storage.perPod) (or $second (not $first))) -}}
{{- $replicas = 2 -}}
{{- end -}}
{{- $replicas = int (default $replicas .Values.cloud.replicas) -}}
{{- if and (gt $replicas 1) (not (or $claim $elsewhere)) -}}
{{- fail (printf "cloud.replicas: the lake is on the volume of %s-0; to share it, set cloud.storage.existingClaim as docs/operate/deploy.md describes under \"Add the second pod\"" $name) -}}
{{- end -}}

{{- $oneHost := and (ne $claim "") (ne (toString $storage.accessMode) "ReadWriteMany") -}}
{{- $sharedLake := or (ne $claim "") (gt $replicas 1) -}}
{{- toJson (dict "replicas" $replicas "claim" $claim "oneHost" $oneHost "sharedLake" $sharedLake) -}}
{{- end }}

{{/* Refuses to give running pods another volume, which would have another lake or none. */}}
{{- define "verge.checkCloudVolume" -}}
{{- $name := printf "%s-cloud" (include "verge.fullname" .) -}}
{{- $wanted := (include "verge.cloudLayout" . | fromJson).claim -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $mounted := "" -}}
{{- range .spec.template.spec.volumes -}}
{{- if eq .name "data" }}{{ $mounted = dig "persistentVolumeClaim" "claimName" "" . }}{{ end -}}
{{- end -}}
{{- if ne $mounted $wanted -}}
{{- fail (printf "cloud.storage: these values move the cloud tier from %s to %s, and the chart copies neither the lake nor the data directories; prepare the volume as in docs/operate/deploy.md, then run: kubectl -n %s delete statefulset %s" (default "a claim per pod" $mounted) (default "a claim per pod" $wanted) $.Release.Namespace $name) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/*
cloud.affinity, with terms that keep the pods together or apart.
Spread constraints would ignore every host that has no zone.
*/}}
{{- define "verge.cloudAffinity" -}}
{{- $selector := dict "matchLabels" (include "verge.tierSelector" (dict "root" . "tier" "cloud") | fromYaml) -}}
{{- $host := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $zone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector -}}
{{- $kind := "podAntiAffinity" -}}
{{- $rule := "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $terms := list (dict "weight" 100 "podAffinityTerm" $host) (dict "weight" 100 "podAffinityTerm" $zone) -}}
{{- if (include "verge.cloudLayout" . | fromJson).oneHost -}}
{{- $kind = "podAffinity" -}}
{{- $rule = "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $terms = list $host -}}
{{- end -}}
{{- $given := deepCopy (default dict .Values.cloud.affinity) -}}
{{- mergeOverwrite $given (dict $kind (dict $rule (concat (dig $kind $rule list $given) $terms))) | toYaml -}}
{{- end }}
