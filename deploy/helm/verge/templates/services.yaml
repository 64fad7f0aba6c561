{{- $name := include "verge.fullname" . }}
{{- $nodes := dict "root" . "tier" "node" }}
{{- $clientPorts := include "verge.clientPorts" . | fromJsonArray -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-mesh
  labels:
    {{- include "verge.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A node needs its peers while it starts and drains, and while its disk is full.
  publishNotReadyAddresses: true
  selector:
    {{- include "verge.selector" . | nindent 4 }}
  ports:
    - {name: mesh, port: 7883, targetPort: mesh, protocol: UDP}
    - {name: metrics, port: 9090, targetPort: metrics, protocol: TCP}
{{- with .Values.clients.service }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .type }}
  {{- if ne .type "ClusterIP" }}
  externalTrafficPolicy: {{ .externalTrafficPolicy }}
  {{- end }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "verge.tierSelector" $nodes | nindent 4 }}
  ports:
    {{- range $clientPorts }}
    - {name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}, protocol: {{ .protocol }}}
    {{- end }}
{{- end }}
{{- if .Values.admin.tlsSecretName }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-admin
  labels:
    {{- include "verge.labels" . | nindent 4 }}
spec:
  # A list of clients or a drain concerns one node, so a caller stays with its node.
  sessionAffinity: ClientIP
  selector:
    {{- include "verge.tierSelector" $nodes | nindent 4 }}
  ports:
    - {name: admin, port: 18083, targetPort: admin, protocol: TCP}
{{- end }}
{{- if .Values.external.domain }}
{{- range $tier := splitList " " (include "verge.tiers" .) }}
{{- range $pod := splitList " " (include "verge.pods" (dict "root" $ "tier" $tier)) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
  annotations:
    external-dns.alpha.kubernetes.io/hostname: {{ $pod }}.{{ $.Values.external.domain }}
    {{- with $.Values.external.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  {{- with $.Values.external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: mesh, port: 7883, targetPort: mesh, protocol: UDP}
    {{- if eq $tier "node" }}
    {{- range $clientPorts }}
    - {name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}, protocol: {{ .protocol }}}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
