{{- range $tier := splitList " " (include "verge.tiers" .) }}
{{- $it := dict "root" $ "tier" $tier }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "verge.workload" $it }}
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
data:
  verge.toml: |
    {{- include "verge.config" $it | nindent 4 }}
{{- end }}
{{- with .Values.clients.acl }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "verge.fullname" $ }}-acl
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
data:
  acl: {{ toYaml . | indent 2 | trim }}
{{- end }}
