# Known vulnerabilities of libraries. actionlint checks this file, but it has never run on GitHub.
name: audit

on:
  push:
    branches: [main]
  pull_request:
  # An advisory may appear on a day without a commit.
  schedule:
    - cron: "17 5 * * *"
  workflow_call:

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make audit
