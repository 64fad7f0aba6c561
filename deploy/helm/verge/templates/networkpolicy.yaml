{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "verge.fullname" . }}
  labels:
    {{- include "verge.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "verge.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 7883, protocol: UDP}
        {{- range include "verge.clientPorts" . | fromJsonArray }}
        - {port: {{ .port }}, protocol: {{ .protocol }}}
        {{- end }}
    {{- /* An empty `from` would admit everyone, so an empty list gives no rule. */}}
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports:
        - {port: 9090, protocol: TCP}
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- if and .Values.admin.tlsSecretName .Values.networkPolicy.adminFrom }}
    - ports:
        - {port: 18083, protocol: TCP}
      from:
        {{- toYaml .Values.networkPolicy.adminFrom | nindent 8 }}
    {{- end }}
{{- end }}
