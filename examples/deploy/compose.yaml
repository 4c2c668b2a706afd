# Three nodes for trying Quorumor out; see docs/install.md.
name: quorumor

x-node: &node
  build: &build
    context: ../..
    dockerfile: examples/deploy/Dockerfile
  depends_on:
    keygen:
      condition: service_completed_successfully
  environment:
    QUORUMOR_SECRET_FILE: /secrets/cluster.secret
    QUORUMOR_PEER: node1,node2,node3
    QUORUMOR_DISCOVERY: "off"
    QUORUMOR_CONSISTENCY: ${CONSISTENCY:-eventual}
    QUORUMOR_RESP: 0.0.0.0:7401
    QUORUMOR_HTTP: 0.0.0.0:7402
    # The ports are published on loopback only. Set a password before you publish them further.
    QUORUMOR_PROTECTED_MODE: "no"
  restart: on-failure
  stop_grace_period: 30s

services:
  keygen:
    build: *build
    entrypoint: [sh, -c, test -f /secrets/cluster.secret || quorumor keygen /secrets/cluster.secret]
    volumes: ["secrets:/secrets"]
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:7401:7401", "127.0.0.1:7402:7402"]
    volumes: ["secrets:/secrets:ro", "data1:/data"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:7411:7401", "127.0.0.1:7412:7402"]
    volumes: ["secrets:/secrets:ro", "data2:/data"]
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:7421:7401", "127.0.0.1:7422:7402"]
    volumes: ["secrets:/secrets:ro", "data3:/data"]

volumes:
  secrets:
  data1:
  data2:
  data3:
