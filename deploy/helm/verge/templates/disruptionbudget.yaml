{{- if .Values.node.disruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "verge.fullname" . }}
  labels:
    {{- include "verge.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.node.disruptionBudget.maxUnavailable }}
  # A pod that cannot start must not block the drain of its host.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "verge.tierSelector" (dict "root" . "tier" "node") | nindent 6 }}
{{- end }}
