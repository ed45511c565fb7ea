# Four MinIO nodes behind nginx, in the shape that most deployments have. Nothing but IMAGE changes
# for Sarsen.
x-node: &node
  image: ${IMAGE}
  command: server --console-address ":9001" http://minio{1...4}/data{1...2}
  restart: unless-stopped
  expose: ["9000", "9001"]
  environment:
    MINIO_ROOT_USER: ${MINIO_ROOT_USER}
    MINIO_ROOT_PASSWORD: ${MINIO_ROOT_PASSWORD}
  healthcheck:
    test: ["CMD", "mc", "ready", "local"]
    interval: 5s
    timeout: 5s
    retries: 5

services:
  minio1: {<<: *node, hostname: minio1, volumes: ["data1-1:/data1", "data1-2:/data2"]}
  minio2: {<<: *node, hostname: minio2, volumes: ["data2-1:/data1", "data2-2:/data2"]}
  minio3: {<<: *node, hostname: minio3, volumes: ["data3-1:/data1", "data3-2:/data2"]}
  minio4: {<<: *node, hostname: minio4, volumes: ["data4-1:/data1", "data4-2:/data2"]}
  nginx:
    image: sarsen-test-nginx
    volumes: ["./minio-nginx.conf:/etc/nginx/nginx.conf:ro"]
    ports: ["${S3_ADDRESS}:9000", "${CONSOLE_ADDRESS}:9001"]
    depends_on: [minio1, minio2, minio3, minio4]

volumes:
  data1-1:
  data1-2:
  data2-1:
  data2-2:
  data3-1:
  data3-2:
  data4-1:
  data4-2:
