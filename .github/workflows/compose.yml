# The tests have no container engine, so only this workflow and the release run Compose and the real base images.
name: Compose

on:
  pull_request:
    paths: [docker/**, .dockerignore, .github/workflows/compose.yml]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  first-event:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: sudo apt-get update && sudo apt-get install -y kcat postgresql-client
      - run: docker compose -f docker/compose.yaml up --build --wait
      - name: Insert the guide's first event from the host
        run: |
          sed -n '/^    INSERT INTO outbox/,/;$/p' docs/publish-from-your-application.md |
              psql -v ON_ERROR_STOP=1 postgresql://postgres:postgres@127.0.0.1:15432/shop
      - name: Read it from the host, and compare it with the guide, except for the generated id
        timeout-minutes: 3
        run: |
          # kcat fails until the first event has created the topic.
          until kcat -C -b 127.0.0.1:19092 -t outbox.event.order -o beginning -c 1 -f '%h\t%k\t%s\n' >record; do
              sleep 1
          done
          # kcat prints a header as name=value, and the guide's console consumer as name:value.
          diff <(grep '^id:' docs/publish-from-your-application.md | cut -d, -f2-) <(cut -d, -f2- record | sed 's/=/:/')
      - name: Check the write access that the web UI's search and buttons need
        run: curl --fail-with-body -X PUT http://127.0.0.1:18083/connectors/shop/pause
      - if: failure()
        run: docker compose -f docker/compose.yaml logs
