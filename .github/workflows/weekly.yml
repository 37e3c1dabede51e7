name: Weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    uses: ./.github/workflows/ci.yml
    with:
      command: make test-all
