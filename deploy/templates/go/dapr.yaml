# `callboard run -f .` and `callboard test` start each app of this file with a node beside it.
version: 1
common:
  env:
    # The data is kept under this name. Projects with the same name share it.
    CALLBOARD_CLUSTER: myapp
apps:
  - appID: myapp
    appPort: 8080
    command: ["go", "run", "."]
