{{- if .Values.cloud.enabled }}
{{- include "verge.checkCloudVolume" . }}
{{- $claim := (include "verge.cloudLayout" . | fromJson).claim }}
{{- $storage := .Values.cloud.storage }}
{{- if and $claim (not $storage.existingClaim) -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels:
    {{- include "verge.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [{{ default "ReadWriteOnce" $storage.accessMode }}]
  {{- with $storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $storage.size }}
{{- end }}
{{- end }}
