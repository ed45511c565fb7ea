# The lab's load balancer, with tools to create certificates and partition nodes.
# BASE is a Debian image, as for the main image.
ARG BASE=debian:12-slim
FROM ${BASE}
RUN apt-get update -q \
    && apt-get install -q -y --no-install-recommends curl haproxy nftables openssl \
    && rm -rf /var/lib/apt/lists/*
COPY prepare /usr/bin/
COPY haproxy.cfg /etc/haproxy/
HEALTHCHECK --interval=2s --timeout=30s --start-period=10m \
    CMD ["curl", "-fsSk", "--max-time", "20", "-o", "/dev/null", "https://127.0.0.1:9000/minio/health/ready?root=true"]
CMD ["haproxy", "-f", "/etc/haproxy/haproxy.cfg"]
