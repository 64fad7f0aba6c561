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
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "verge.fullname" . }}-grants
  labels:
    {{- include "verge.labels" . | nindent 4 }}
data:
  grants.sh: |
    {{- .Files.Get "grants.sh" | trim | nindent 4 }}
  issuers: {{ printf "%s\n" (include "verge.issuers" .) | quote }}
  confinement: {{ printf "%s\n" (default "enforce" .Values.mesh.confinement) | quote }}
  {{- $members := list }}
  {{- range $tier := splitList " " (include "verge.tiers" .) }}
  {{- range splitList " " (include "verge.pods" (dict "root" $ "tier" $tier)) }}
  {{- $members = append $members (printf "%s=%s" . (ternary "regional" "cloud" (eq $tier "node"))) }}
  {{- end }}
  {{- end }}
  members: {{ printf "%s\n" (join " " $members) | quote }}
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
