{{/* Writes a value as TOML. Helm's toToml would write the number 2 of a values file as 2.0. */}}
{{- define "verge.tomlValue" -}}
{{- if kindIs "map" . -}}
{{- $pairs := list -}}
{{- range $key, $value := . -}}
{{- $pairs = append $pairs (printf "%s = %s" (toRawJson $key) (include "verge.tomlValue" $value)) -}}
{{- end -}}
{ {{ join ", " $pairs }} }
{{- else if kindIs "slice" . -}}
[{{ range $index, $item := . }}{{ if $index }}, {{ end }}{{ include "verge.tomlValue" $item }}{{ end }}]
{{- else -}}
{{ toRawJson . }}
{{- end -}}
{{- end }}

{{/* Writes a map of sections, each a table or a list of tables. A key whose value is null is left out. */}}
{{- define "verge.toml" -}}
{{- range $name, $section := . }}
{{- $isList := kindIs "slice" $section }}
{{- range $table := ternary $section (list $section) $isList }}
{{ printf (ternary "[[%s]]" "[%s]" $isList) $name }}
{{- range $key, $value := $table }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }} = {{ include "verge.tomlValue" $value }}
{{- end }}
{{- end }}
{{ end }}
{{- end }}
{{- end }}

{{/* The issuers, separated by spaces. Independent of node.replicas, so that scaling restarts no pod. */}}
{{- define "verge.issuers" -}}
{{- $name := include "verge.fullname" . -}}
{{ default (list (printf "%s-0" $name) (printf "%s-1" $name)) .Values.mesh.issuers | join " " }}
{{- end }}

{{/* The settings of both tiers, as YAML. */}}
{{- define "verge.commonSettings" -}}
{{- $name := include "verge.fullname" . -}}
{{- $issuers := include "verge.issuers" . | splitList " " -}}
{{- /* Every node behind the admin Service must pass changes on to an issuer. In tens, for the same reason. */ -}}
{{- $peers := concat $issuers (default list .Values.admin.peers) -}}
{{- range until (int (mul 10 (div (add .Values.node.replicas 9) 10))) -}}
{{- $peers = append $peers (printf "%s-%d" $name .) -}}
{{- end -}}
node:
  region: {{ .Values.mesh.region | quote }}
mesh:
  listen: 0.0.0.0:7883
  join: {{ prepend .Values.mesh.join (printf "%s:7883" (include "verge.meshName" .)) | toJson }}
  {{- if (.Values.mesh.certManager).issuerName }}
  cert: /etc/verge/mesh/tls.crt
  key: /etc/verge/mesh/tls.key
  {{- else }}
  cert: /etc/verge/mesh.pem
  key: /etc/verge/mesh.key
  {{- end }}
  ca: /etc/verge/mesh-ca/ca.pem
  {{- if .Values.mesh.crl }}
  crl: /etc/verge/mesh-ca/crl.pem
  {{- end }}
fleet:
  grants: {{ default "enforce" .Values.mesh.grants }}
settings:
  issuers: {{ toJson $issuers }}
admin:
  peers: {{ uniq $peers | toJson }}
  public_listen: 0.0.0.0:9090
  {{- if .Values.admin.tlsSecretName }}
  listen: 0.0.0.0:18083
  cert: /etc/verge/admin-tls/tls.crt
  key: /etc/verge/admin-tls/tls.key
  {{- else }}
  listen: 127.0.0.1:18083
  {{- end }}
  api_keys:
    {{- range .Values.admin.apiKeys }}
    - name: {{ .name | quote }}
      role: {{ .role }}
      secret_file: /etc/verge/admin/{{ .name }}
    {{- end }}
  {{- with .Values.admin.operators }}
  users_file: /etc/verge/admin/operators
  operators: {{ toJson . }}
  {{- end }}
shutdown:
  deadline: {{ int .Values.shutdown.deadlineSeconds }}s
log:
  format: json
{{- end }}

{{- define "verge.nodeSettings" -}}
{{- $clients := .Values.clients -}}
node:
  role: regional
  data_dir: /var/lib/verge/data
{{- if and .Values.cloud.enabled (include "verge.cloudLayout" . | fromJson).sharedLake }}
uplink:
  shared_lake: true
{{- end }}
listeners:
  {{- range $scheme, $listener := $clients.listeners }}
  {{- if $listener.enabled }}
  - {{ set (omit $listener "enabled" "port") "url" (printf "%s://0.0.0.0:%d" $scheme (int $listener.port)) | toJson }}
  {{- end }}
  {{- end }}
tls:
  cert: /etc/verge/tls/tls.crt
  key: /etc/verge/tls/tls.key
  {{- if $clients.certificates.secretName }}
  client_certificate: {{ ternary "required" "optional" $clients.certificates.required }}
  client_ca: /etc/verge/client-ca/ca.pem
  {{- if $clients.certificates.crl }}
  client_crl: /etc/verge/client-ca/crl.pem
  {{- end }}
  {{- end }}
auth:
  allow_anonymous: never
  {{- if $clients.usersSecretName }}
  users_file: /etc/verge/users/users
  {{- end }}
  chain:
    {{- if $clients.certificates.secretName }}
    - type: certificate
    {{- end }}
    {{- if $clients.usersSecretName }}
    - type: password_file
    {{- end }}
    - type: builtin
authz:
  no_match: deny
  {{- if $clients.acl }}
  acl_file: /etc/verge/acl/acl
  {{- end }}
  sources:
    - type: builtin
{{- end }}

{{- define "verge.cloudSettings" -}}
node:
  role: cloud
  data_dir: /var/lib/verge/data
lake:
  dir: /var/lib/verge/lake
{{- end }}

{{/* The configuration file of a tier. */}}
{{- define "verge.config" -}}
{{- $common := include "verge.commonSettings" .root | fromYaml -}}
{{- $own := include (printf "verge.%sSettings" .tier) .root | fromYaml -}}
{{- $given := deepCopy (get .root.Values .tier).config -}}
{{- include "verge.toml" (mergeOverwrite $common $own $given) | trim -}}
{{- end }}
