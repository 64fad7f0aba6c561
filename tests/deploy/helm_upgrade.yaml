# What tests/deploy/helm.py upgrades to: every option that works without a cloud provider.
clients:
  usersSecretName: verge-users
  certificates: {secretName: verge-client-ca, required: false}
  listeners:
    tls: {connections_max: 1000000}
    wss: {enabled: true}
    quic: {enabled: true}
admin:
  tlsSecretName: verge-admin-tls
  apiKeys:
    - {name: admin, role: administrator}
    - {name: monitoring, role: viewer}
  operators:
    - {name: olga, role: operator}
shutdown: {delaySeconds: 1}
node:
  minReadySeconds: 3
  config:
    node: {position: [48.1351, 11.582]}
    uplink: {select: ["clients/#"]}
    rules:
      - id: speeding
        sql: |
          SELECT username, payload.speed AS speed
          FROM "clients/+/state" WHERE speed > 36
        actions:
          - {type: republish, topic: "clients/${username}/alert", payload: "${.}", qos: 1}
cloud:
  minReadySeconds: 3
  config:
    lake: {commit_interval: 200ms}
  envFrom:
    - secretRef: {name: verge-cloud-env}
