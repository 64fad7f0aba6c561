{{- range $tier := splitList " " (include "verge.tiers" .) }}
{{- $it := dict "root" $ "tier" $tier }}
{{- $name := include "verge.workload" $it }}
{{- $values := get $.Values $tier }}
{{- $isNode := eq $tier "node" }}
{{- $layout := dict }}
{{- if not $isNode }}
{{- $layout = include "verge.cloudLayout" $ | fromJson }}
{{- $values = set (deepCopy $values) "affinity" (include "verge.cloudAffinity" $ | fromYaml) }}
{{- end }}
{{- $admin := $.Values.admin }}
{{- $clients := $.Values.clients }}
{{- $certManager := default dict $.Values.mesh.certManager }}
{{- $shutdown := $.Values.shutdown }}
{{- $image := printf "%s:%s" (required "set image.repository to where you pushed the image of deploy/Containerfile" $.Values.image.repository) (toString (default $.Chart.AppVersion $.Values.image.tag)) }}
{{- /* The API key by which the container `grants` signs. */}}
{{- $signer := "" }}
{{- if $isNode }}
{{- range reverse $admin.apiKeys }}
{{- if eq .role "administrator" }}{{ $signer = .name }}{{ end }}
{{- end }}
{{- if and (not $signer) (ne (toString $.Values.mesh.grants) "count") }}
{{- fail "admin.apiKeys: add a key of the role administrator, which signs the pods' grants" }}
{{- end }}
{{- end }}
{{- /* Secrets that are mounted whole, by their directory in /etc/verge. */}}
{{- $secrets := dict "admin" $admin.secretName "admin-tls" $admin.tlsSecretName }}
{{- if $isNode }}
{{- $secrets = merge $secrets (dict "tls" $clients.tlsSecretName "users" $clients.usersSecretName) }}
{{- end }}
{{- /* Of a CA's Secret, only the public files are mounted. */}}
{{- $authorities := dict "mesh-ca" $.Values.mesh }}
{{- if and $isNode $clients.certificates.secretName }}
{{- $_ := set $authorities "client-ca" $clients.certificates }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
  {{- with $values.serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "verge.labels" $ | nindent 4 }}
spec:
  serviceName: {{ include "verge.fullname" $ }}-mesh
  replicas: {{ include "verge.replicas" $it }}
  # No node needs another to start. Upgrades still replace one pod at a time.
  podManagementPolicy: Parallel
  {{- with $values.minReadySeconds }}
  minReadySeconds: {{ int . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "verge.tierSelector" $it | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "verge.tierSelector" $it | nindent 8 }}
      annotations:
        checksum/config: {{ include "verge.config" $it | sha256sum | quote }}
        {{- with $values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $shutdown.delaySeconds $shutdown.deadlineSeconds 10 }}
      securityContext:
        {{- toYaml $.Values.podSecurityContext | nindent 8 }}
      {{- with $.Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $key := list "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- with get $values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if $isNode }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "verge.tierSelector" $it | nindent 14 }}
        {{- end }}
      {{- end }}
      {{- if $signer }}
      initContainers:
        # A sidecar, because only it reaches an API on loopback and sees new replicas without a restart.
        - name: grants
          restartPolicy: Always
          image: {{ quote $image }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [/bin/sh, /etc/verge/grants/grants.sh]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: VERGE_API_KEY_FILE
              value: /etc/verge/admin/{{ $signer }}
            {{- if $admin.tlsSecretName }}
            - name: VERGE_ADMIN
              value: https://localhost:18083
            - name: VERGE_ADMIN_CA
              value: /etc/verge/admin-tls/ca.crt
            {{- end }}
          securityContext:
            {{- toYaml $.Values.securityContext | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: grants, mountPath: /etc/verge/grants, readOnly: true}
            - {name: admin, mountPath: /etc/verge/admin, readOnly: true}
            {{- if $admin.tlsSecretName }}
            - {name: admin-tls, mountPath: /etc/verge/admin-tls, readOnly: true}
            {{- end }}
      {{- end }}
      containers:
        - name: verge
          image: {{ quote $image }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [{{ ternary "/usr/bin/verge" "/usr/bin/verge-cloud" $isNode }}]
          args:
            - run
            - --config=/etc/verge/config/verge.toml
            - --node-id=$(POD_NAME)
            {{- if $layout.claim }}
            - --data-dir={{ dig "node" "data_dir" "/var/lib/verge" $values.config }}/$(POD_NAME)
            {{- end }}
            - --set=mesh.advertise=$(POD_NAME).{{ default (include "verge.meshName" $) $.Values.external.domain }}:7883
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # For `verge ctl` under `kubectl exec`.
            - name: VERGE_API_KEY_FILE
              value: /etc/verge/admin/{{ (first $admin.apiKeys).name }}
            {{- if $admin.tlsSecretName }}
            - name: VERGE_ADMIN
              value: https://localhost:18083
            - name: VERGE_ADMIN_CA
              value: /etc/verge/admin-tls/ca.crt
            {{- end }}
            {{- with $values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $values.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: mesh, containerPort: 7883, protocol: UDP}
            - {name: metrics, containerPort: 9090, protocol: TCP}
            {{- if $admin.tlsSecretName }}
            - {name: admin, containerPort: 18083, protocol: TCP}
            {{- end }}
            {{- if $isNode }}
            {{- range include "verge.clientPorts" $ | fromJsonArray }}
            - {name: {{ .name }}, containerPort: {{ .port }}, protocol: {{ .protocol }}}
            {{- end }}
            {{- end }}
          # Allows ten minutes to recover or migrate a large data directory.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # An upgrade stops the next pod once this one has a link. Under the policy Parallel, Kubernetes
          # may not wait for minReadySeconds.
          readinessProbe:
            httpGet: {path: "/readyz?linked=true", port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          {{- if and $isNode $shutdown.delaySeconds }}
          # SIGTERM follows, and drains the node.
          lifecycle:
            preStop:
              sleep: {seconds: {{ int $shutdown.delaySeconds }}}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml $.Values.securityContext | nindent 12 }}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/verge}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/verge/config, readOnly: true}
            {{- if $certManager.issuerName }}
            - {name: mesh, mountPath: /etc/verge/mesh, readOnly: true}
            {{- else }}
            # Only this pod's files, so that it cannot pose as another node. They change at a restart only.
            - {name: mesh, mountPath: /etc/verge/mesh.pem, subPathExpr: $(POD_NAME).pem, readOnly: true}
            - {name: mesh, mountPath: /etc/verge/mesh.key, subPathExpr: $(POD_NAME).key, readOnly: true}
            {{- end }}
            {{- range $dir, $_ := $authorities }}
            - {name: {{ $dir }}, mountPath: /etc/verge/{{ $dir }}, readOnly: true}
            {{- end }}
            {{- range $dir, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $dir }}, mountPath: /etc/verge/{{ $dir }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if and $isNode $clients.acl }}
            - {name: acl, mountPath: /etc/verge/acl, readOnly: true}
            {{- end }}
            {{- with $values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      # Mode 288 is 0440.
      volumes:
        {{- with $layout.claim }}
        - name: data
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ $name }}}
        {{- if $signer }}
        - name: grants
          configMap: {name: {{ $name }}-grants}
        {{- end }}
        - name: mesh
          {{- if $certManager.issuerName }}
          # The pods share one template, so only a driver can give each its own key and renew it in place.
          csi:
            driver: csi.cert-manager.io
            readOnly: true
            volumeAttributes:
              csi.cert-manager.io/issuer-name: {{ quote $certManager.issuerName }}
              csi.cert-manager.io/issuer-kind: {{ default "Issuer" $certManager.issuerKind | quote }}
              csi.cert-manager.io/issuer-group: {{ default "cert-manager.io" $certManager.issuerGroup | quote }}
              csi.cert-manager.io/common-name: ${POD_NAME}
              csi.cert-manager.io/dns-names: ${POD_NAME},verge-mesh
              csi.cert-manager.io/key-usages: digital signature,server auth,client auth
              {{- with $.Values.podSecurityContext.fsGroup }}
              csi.cert-manager.io/fs-group: {{ int . | quote }}
              {{- end }}
          {{- else }}
          secret: {secretName: {{ quote $.Values.mesh.secretName }}, defaultMode: 288}
          {{- end }}
        {{- range $dir, $authority := $authorities }}
        - name: {{ $dir }}
          secret:
            secretName: {{ quote $authority.secretName }}
            defaultMode: 288
            items:
              - {key: ca.pem, path: ca.pem}
              {{- if $authority.crl }}
              - {key: crl.pem, path: crl.pem}
              {{- end }}
        {{- end }}
        {{- range $dir, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $dir }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 288}
        {{- end }}
        {{- end }}
        {{- if and $isNode $clients.acl }}
        - name: acl
          configMap: {name: {{ $name }}-acl}
        {{- end }}
        {{- with $values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $layout.claim }}
  # Not left out: Kubernetes then refuses this over a StatefulSet whose lake is on its pod's own volume.
  # For such a release, set cloud.storage.perPod.
  volumeClaimTemplates: []
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $values.storage.size }}
  {{- end }}
{{- end }}
