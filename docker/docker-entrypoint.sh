#!/bin/sh
# Starts the server in all the ways in which people start MinIO's image: `server /data`, flags
# alone, `minio server /data`, or a command of their own such as `sh -c 'minio server /data'`.
set -eu

case ${1:-server} in
    server | ledger | pool | certs | -*) set -- sarsen "$@" ;;
esac

# Whoever runs it as another user has another home, but often mounts the certificates as before.
mounted=$(echo ~root)/.minio/certs
if [ -z "${SARSEN_CERTS_DIR:-${MINIO_CERTS_DIR:-}}" ] && [ -d "$mounted" ] &&
    [ ! -d "${HOME:-}/.sarsen/certs" ] && [ ! -d "${HOME:-}/.minio/certs" ]; then
    export SARSEN_CERTS_DIR=$mounted
fi
exec "$@"
