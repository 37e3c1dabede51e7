#!/usr/bin/env bash
# `walpost` in the connect image. `docker exec` skips the entrypoint, without which a command would use other
# converters than the worker.
exec /docker-entrypoint.sh /usr/local/libexec/walpost "$@"
