{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "verge.fullname" . }}
  labels:
    {{- include "verge.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alert VergeDown expects a job whose name starts with "verge".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "verge.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        # A pod's address changes at each restart, and its name does not.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
