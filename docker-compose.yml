# A test cluster: four nodes with four volumes each, behind a load balancer.
#
#     docker compose up --detach
#     docker compose exec balancer cat /lab/password
#
# It serves https://localhost:9000 for the user `admin` and that password, with a certificate that
# is in /lab/certs/public.crt of the same container. LAB_ADDRESS=0.0.0.0:9000 opens it to others.
# The web console is at https://localhost:9001, or at LAB_CONSOLE_ADDRESS.
# Buckets and users are declared in setup.yaml, in docker/setup or in LAB_SETUP_DIR.
# scripts/lab starts it without pulling images, and can kill and partition nodes.
# See docs/getting-started/test-cluster.md.

# A directory, because the mount of a file keeps the old content when an editor replaces the file.
x-setup: &setup ${LAB_SETUP_DIR:-./docker/setup}:/setup:ro,z

x-node: &node
  image: sarsen
  pull_policy: never
  # All nodes use the same command; each identifies itself by its address.
  command: server --console-address :9001 https://node{1...4}:9000/data{1...4}
  restart: unless-stopped
  # A stopping node finishes its requests first.
  stop_grace_period: 90s
  environment:
    MINIO_ROOT_USER: ${MINIO_ROOT_USER:-admin}
    MINIO_ROOT_PASSWORD_FILE: /lab/password
    MINIO_CERTS_DIR: /lab/certs
    # Holds the cluster secret, which decrypts the drives and must be stored apart from them.
    SARSEN_STATE_DIR: /state
    SARSEN_SETUP_FILE: /setup/setup.yaml
    # `prepare` derives this file from LAB_ADDRESS, so a new address must recreate the nodes.
    MINIO_CONFIG_ENV_FILE: /lab/config.env
    LAB_ADDRESS: ${LAB_ADDRESS:-127.0.0.1:9000}
  depends_on:
    prepare:
      condition: service_completed_successfully

services:
  node1:
    <<: *node
    # Only one service builds each image: concurrent builds of the same tag can fail.
    build: .
    hostname: node1
    volumes: ["lab:/lab:ro", *setup, "node1-state:/state", "node1-1:/data1", "node1-2:/data2", "node1-3:/data3", "node1-4:/data4"]
  node2:
    <<: *node
    hostname: node2
    volumes: ["lab:/lab:ro", *setup, "node2-state:/state", "node2-1:/data1", "node2-2:/data2", "node2-3:/data3", "node2-4:/data4"]
  node3:
    <<: *node
    hostname: node3
    volumes: ["lab:/lab:ro", *setup, "node3-state:/state", "node3-1:/data1", "node3-2:/data2", "node3-3:/data3", "node3-4:/data4"]
  node4:
    <<: *node
    hostname: node4
    volumes: ["lab:/lab:ro", *setup, "node4-state:/state", "node4-1:/data1", "node4-2:/data2", "node4-3:/data3", "node4-4:/data4"]

  balancer:
    image: sarsen-lab
    pull_policy: never
    restart: unless-stopped
    ports: ["${LAB_ADDRESS:-127.0.0.1:9000}:9000", "${LAB_CONSOLE_ADDRESS:-127.0.0.1:9001}:9001"]
    volumes: ["lab:/lab:ro"]
    depends_on:
      prepare:
        condition: service_completed_successfully

  # Generates the password, the certificate and the S3 URL, then exits.
  prepare:
    image: sarsen-lab
    pull_policy: never
    build: docker/lab
    command: prepare
    environment:
      MINIO_ROOT_PASSWORD: ${MINIO_ROOT_PASSWORD:-}
      LAB_ADDRESS: ${LAB_ADDRESS:-127.0.0.1:9000}
    volumes: ["lab:/lab"]

volumes:
  lab:
  node1-state:
  node1-1:
  node1-2:
  node1-3:
  node1-4:
  node2-state:
  node2-1:
  node2-2:
  node2-3:
  node2-4:
  node3-state:
  node3-1:
  node3-2:
  node3-3:
  node3-4:
  node4-state:
  node4-1:
  node4-2:
  node4-3:
  node4-4:
