{{- range $tier := splitList " " (include "verge.tiers" .) }}
{{- $it := dict "root" $ "tier" $tier }}
{{- $budget := default dict (get $.Values $tier).disruptionBudget }}
{{- $oneHost := and (eq $tier "cloud") (include "verge.cloudLayout" $ | fromJson).oneHost }}
{{- if dig "enabled" true $budget }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "verge.workload" $it }}
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
spec:
  {{- /* Pods that must share a host can only leave it together: any less would block its drain for ever. */}}
  maxUnavailable: {{ ternary "100%" (dig "maxUnavailable" 1 $budget) $oneHost }}
  # A pod that cannot start must not block the drain of its host.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "verge.tierSelector" $it | nindent 6 }}
{{- end }}
{{- end }}
