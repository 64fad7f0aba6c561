# A regional node, two roadside units and the cloud tier on one machine (docs/operate/install.md).
#
#   make image
#   deploy/compose/setup.sh
#   docker compose -f deploy/compose.yaml up --wait
#
# Clients need a certificate and the admin API a key. Ports are published on loopback;
# VERGE_BIND=0.0.0.0 publishes the MQTT ports on every address.
name: verge

x-member: &member
  image: ${VERGE_IMAGE:-localhost/verge:0.2.0}
  restart: unless-stopped
  # Longer than shutdown.deadline, within which a node hands its sessions over.
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536
  # For `docker compose exec SERVICE verge ctl …`.
  environment:
    VERGE_ADMIN_CA: /etc/verge/secrets/mesh-ca.pem
    VERGE_API_KEY_FILE: /etc/verge/secrets/admin.secret
  healthcheck:
    test: [CMD, verge, ctl, nodes]
    interval: 10s
    timeout: 5s
    start_period: 1m

services:
  regional-1:
    <<: *member
    command: >-
      run --config /etc/verge/config/node.toml --node-id regional-1 --role regional
      --set mesh.advertise=regional-1:7883
    ports:
      - ${VERGE_BIND:-127.0.0.1}:8883:8883
      - 127.0.0.1:18083:18083
    volumes:
      - ./compose/config:/etc/verge/config:ro
      - ./compose/secrets/regional-1:/etc/verge/secrets:ro
      - regional-1:/var/lib/verge

  # Signs each member's grant and confines the units, then ends. Add a line for each new member.
  grants:
    <<: *member
    restart: "no"
    healthcheck: {disable: true}
    entrypoint: [/bin/sh, -ec]
    command:
      - |
        export VERGE_ADMIN=regional-1:18083
        verge ctl confinement set --mode enforce --back-office-role dispatch --force
        verge ctl grants set rsu-1 --role rsu
        verge ctl grants set rsu-2 --role rsu
        verge ctl grants set cloud-1 --role cloud
    depends_on:
      regional-1: {condition: service_healthy}
    volumes:
      - ./compose/secrets/regional-1:/etc/verge/secrets:ro

  rsu-1:
    <<: *member
    command: >-
      run --config /etc/verge/config/node.toml --node-id rsu-1 --role rsu --position 48.1067,11.5101
      --set mesh.advertise=rsu-1:7883 --join regional-1:7883
    depends_on: &granted
      grants: {condition: service_completed_successfully}
    ports:
      - ${VERGE_BIND:-127.0.0.1}:8884:8883
    volumes:
      - ./compose/config:/etc/verge/config:ro
      - ./compose/secrets/rsu-1:/etc/verge/secrets:ro
      - rsu-1:/var/lib/verge

  rsu-2:
    <<: *member
    command: >-
      run --config /etc/verge/config/node.toml --node-id rsu-2 --role rsu --position 48.1202,11.5303
      --set mesh.advertise=rsu-2:7883 --join regional-1:7883
    depends_on: *granted
    ports:
      - ${VERGE_BIND:-127.0.0.1}:8885:8883
    volumes:
      - ./compose/config:/etc/verge/config:ro
      - ./compose/secrets/rsu-2:/etc/verge/secrets:ro
      - rsu-2:/var/lib/verge

  cloud-1:
    <<: *member
    entrypoint: [/usr/bin/verge-cloud]
    command: run --config /etc/verge/config/cloud.toml
    depends_on: *granted
    volumes:
      - ./compose/config:/etc/verge/config:ro
      - ./compose/secrets/cloud-1:/etc/verge/secrets:ro
      - cloud-1:/var/lib/verge

volumes:
  regional-1:
  rsu-1:
  rsu-2:
  cloud-1:
