#!/bin/sh
# Accepts the same commands as MinIO's image: `server /data`, only flags, `minio server /data`,
# or any other command, such as `sh -c 'minio server /data'`.
set -eu

case ${1:-server} in
    server | cluster-state | certs | -*) set -- sarsen "$@" ;;
esac

# Non-root users have a different home, but often mount certificates under /root.
mounted=$(echo ~root)/.minio/certs
if [ -z "${SARSEN_CERTS_DIR:-${MINIO_CERTS_DIR:-}}" ] && [ -d "$mounted" ] &&
    [ ! -d "${HOME:-}/.sarsen/certs" ] && [ ! -d "${HOME:-}/.minio/certs" ]; then
    export SARSEN_CERTS_DIR=$mounted
fi
exec "$@"
