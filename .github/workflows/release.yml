# A pushed tag builds and tests everything, and then publishes the files of `make release`, both images and the chart.
# A manual run does the same, but publishes nothing. docs/releasing.md has the steps.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  names:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the project names this repository
        run: |
          packaging/set-repository "$GITHUB_REPOSITORY"
          if ! git diff --exit-code; then
              echo "::error::Run packaging/set-repository $GITHUB_REPOSITORY, and commit the result"
              exit 1
          fi
      - name: Check that the tag, the chart and Compose name the version of Cargo.toml
        id: version
        run: |
          version=$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
          if [[ $GITHUB_EVENT_NAME == push && $GITHUB_REF_NAME != "v$version" ]]; then
              echo "::error::The tag must be v$version"
              exit 1
          fi
          set -x
          grep -Fx "version: $version" charts/walpost/Chart.yaml
          grep -F "appVersion: \"$version\"" charts/walpost/Chart.yaml
          grep -Fx "    image: ghcr.io/${GITHUB_REPOSITORY,,}:$version" docker/compose.yaml
          echo "version=$version" >>"$GITHUB_OUTPUT"

  ci:
    needs: names
    uses: ./.github/workflows/ci.yml
    with:
      command: .ci/run

  weekly:
    needs: names
    uses: ./.github/workflows/ci.yml
    with:
      command: make test-weekly

  # .ci/run links the system's OpenSSL, whose rules differ from those of the bundled version.
  tls:
    needs: names
    uses: ./.github/workflows/ci.yml
    with:
      command: make test-tls

  compose:
    needs: names
    uses: ./.github/workflows/compose.yml

  files:
    needs: names
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo install --locked cargo-deny --version 0.19.0
      - run: make advisories
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  chart:
    needs: names
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Package the chart, and render the package
        run: |
          helm package charts/walpost --destination chart
          helm template walpost chart/*.tgz --values kubernetes/values.yaml --set prometheusRule.enabled=true >manifests.yaml
          grep -m 1 'runbook_url: https:' manifests.yaml
      - uses: actions/upload-artifact@v4
        with:
          name: chart
          path: chart/
          if-no-files-found: error

  images:
    needs: names
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    env:
      TAG: ${{ needs.names.outputs.version }}-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
      - name: Build both images
        run: |
          docker/build "$IMAGE:$TAG" --build-arg PROFILE=dist
          docker/build "$IMAGE-connect:$TAG" --build-arg PROFILE=dist --target connect
      - name: Start the image with Compose, and deliver the guide's first event
        timeout-minutes: 10
        env:
          COMPOSE_FILE: docker/compose.yaml:${{ runner.temp }}/image.yaml
        run: |
          echo "services: { walpost: { image: '$IMAGE:$TAG', pull_policy: never } }" >"$RUNNER_TEMP/image.yaml"
          docker compose up --no-build --wait
          sed -n '/^    INSERT INTO outbox/,/;$/p' docs/publish-from-your-application.md |
              docker compose exec -T postgres psql -v ON_ERROR_STOP=1 -U postgres shop
          docker compose exec -T kafka /opt/kafka/bin/kafka-console-consumer.sh --bootstrap-server kafka:9092 \
              --topic outbox.event.order --from-beginning --max-messages 1 --timeout-ms 120000 | grep 4711
      - name: Start the connect image, and wait until it has read its topics
        timeout-minutes: 3
        run: |
          docker run --detach --name connect --pull never --network walpost_default -e BOOTSTRAP_SERVERS=kafka:9092 \
              -e CONFIG_STORAGE_TOPIC=connect-configs -e OFFSET_STORAGE_TOPIC=connect-offsets "$IMAGE-connect:$TAG"
          until docker exec connect /docker-entrypoint.sh healthcheck; do
              [[ $(docker inspect --format '{{.State.Running}}' connect) == true ]] || exit 1
              sleep 2
          done
          docker exec connect walpost --version
      - if: failure()
        run: for container in $(docker ps --all --quiet); do docker logs "$container"; done
      # The job `publish` pushes exactly the images that have been started here.
      - run: docker save --output "images-$TAG.tar" "$IMAGE:$TAG" "$IMAGE-connect:$TAG"
      - uses: actions/upload-artifact@v4
        with:
          name: images-${{ matrix.architecture }}
          path: images-*.tar
          if-no-files-found: error

  # The only job that may write. The event decides, because a manual run can start from a tag too.
  publish:
    if: github.event_name == 'push'
    needs: [names, ci, weekly, tls, compose, files, chart, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      VERSION: ${{ needs.names.outputs.version }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: "{dist,chart,images-*}"
      - name: Push each image for both architectures
        run: |
          for archive in images-*/*.tar; do docker load --input "$archive"; done
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for suffix in "" -connect; do
              image=ghcr.io/${GITHUB_REPOSITORY,,}$suffix
              docker push "$image:$VERSION-amd64"
              docker push "$image:$VERSION-arm64"
              tags=(--tag "$image:$VERSION")
              [[ $VERSION == *-* ]] || tags+=(--tag "$image:latest")
              docker buildx imagetools create "${tags[@]}" "$image:$VERSION-amd64" "$image:$VERSION-arm64"
          done
      # Below its own path, because the chart would otherwise replace the image of a repository named walpost.
      - name: Push the chart
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "chart/walpost-$VERSION.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY,,}/charts"
      - name: Publish the archives, packages and the book
        run: |
          options=()
          [[ $VERSION != *-* ]] || options=(--prerelease)
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag "${options[@]}" \
              --notes "[Changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)"
