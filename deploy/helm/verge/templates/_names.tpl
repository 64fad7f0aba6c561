{{/* Templates that differ between the two workloads take (dict "root" $ "tier" "node") or "cloud". */}}

{{- define "verge.fullname" -}}
{{- $derived := ternary .Release.Name (printf "%s-verge" .Release.Name) (contains "verge" .Release.Name) -}}
{{- $name := default $derived .Values.fullnameOverride -}}
{{- /* A StatefulSet with a name of more than 52 characters creates no pods, and "-cloud" takes six. */ -}}
{{- if gt (len $name) 46 -}}
{{- fail (printf "the name %s is longer than 46 characters: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "verge.workload" -}}
{{ include "verge.fullname" .root }}{{ if eq .tier "cloud" }}-cloud{{ end }}
{{- end }}

{{/* The tiers of this release, separated by spaces. */}}
{{- define "verge.tiers" -}}
node{{ if .Values.cloud.enabled }} cloud{{ end }}
{{- end }}

{{- define "verge.replicas" -}}
{{- if eq .tier "cloud" -}}
{{ int (include "verge.cloudLayout" .root | fromJson).replicas }}
{{- else -}}
{{ int .root.Values.node.replicas }}
{{- end -}}
{{- end }}

{{/* The pods of a tier, separated by spaces. */}}
{{- define "verge.pods" -}}
{{- range $ordinal := until (int (include "verge.replicas" .)) -}}
{{ if $ordinal }} {{ end }}{{ include "verge.workload" $ }}-{{ $ordinal }}
{{- end -}}
{{- end }}

{{/* The DNS name of the headless service. */}}
{{- define "verge.meshName" -}}
{{ include "verge.fullname" . }}-mesh.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "verge.selector" -}}
app.kubernetes.io/name: verge
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "verge.tierSelector" -}}
{{ include "verge.selector" .root }}
app.kubernetes.io/component: {{ .tier }}
{{- end }}

{{- define "verge.labels" -}}
{{ include "verge.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The enabled listeners, as a JSON list of {name, port, protocol}. */}}
{{- define "verge.clientPorts" -}}
{{- $ports := list -}}
{{- range $scheme, $listener := .Values.clients.listeners -}}
{{- if $listener.enabled -}}
{{- $ports = append $ports (dict "name" $scheme "port" $listener.port "protocol" (ternary "UDP" "TCP" (eq $scheme "quic"))) -}}
{{- end -}}
{{- end -}}
{{- if not $ports }}{{ fail "clients.listeners: enable at least one" }}{{ end -}}
{{- toJson $ports -}}
{{- end }}
