# Three machines in containers, each a node with the demo's actor app as its child, behind nginx.
#
#   docker compose -f deploy/compose/compose.yaml up --build --detach
#   curl -XPOST localhost:8080/cats/tom/feed -d '"fish"'
#   docker compose -f deploy/compose/compose.yaml kill node-2       the cats are served on, and nothing is lost
#   docker compose -f deploy/compose/compose.yaml exec node-1 callboard nodes
#   docker compose -f deploy/compose/compose.yaml start node-2
#
# With `--profile metrics` after `docker compose`, localhost:3000 shows the metrics of the nodes.
#
# Every container in this network can join the cluster. Before you add others, see `callboard help mtls`.
x-node: &node
  image: callboard-demo
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
    target: demo
  command:
    - run
    - --app-id=theatre
    - --app-port=8000
    # The outside gets these two routes. The Dapr API stays on loopback, for the app alone.
    - --ingress-port=8080
    - --ingress-listen-addresses=0.0.0.0
    - --ingress-route=/cats=actor:cat,/theatre=app:theatre
    # For nginx's probe, and for Prometheus.
    - --dapr-public-port=3501
    - --metrics-listen-address=0.0.0.0
    # Whichever of them starts first waits for the others; one cluster comes of it. Later starts find it there.
    - --bootstrap-expect=3
    - --join=node-1:50002,node-2:50002,node-3:50002
    - --enable-mtls=false
    - --
    - callboard-demo
    - app
  # Longer than --dapr-graceful-shutdown-seconds and what the app gets after it.
  stop_grace_period: 20s
  restart: unless-stopped

services:
  node-1:
    <<: *node
    environment: { CALLBOARD_NODE_NAME: node-1, CALLBOARD_ADVERTISE: node-1 }
    volumes: ["node-1:/var/lib/callboard"]
  node-2:
    <<: *node
    environment: { CALLBOARD_NODE_NAME: node-2, CALLBOARD_ADVERTISE: node-2 }
    volumes: ["node-2:/var/lib/callboard"]
  node-3:
    <<: *node
    environment: { CALLBOARD_NODE_NAME: node-3, CALLBOARD_ADVERTISE: node-3 }
    volumes: ["node-3:/var/lib/callboard"]
  ingress:
    image: nginx:stable
    depends_on: [node-1, node-2, node-3]
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    restart: unless-stopped
  prometheus:
    profiles: [metrics]
    image: prom/prometheus
    volumes:
      - ../grafana/prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../grafana/alarms.yaml:/etc/prometheus/alarms.yaml:ro
  grafana:
    profiles: [metrics]
    image: grafana/grafana
    ports: ["127.0.0.1:3000:3000"]
    environment: { GF_AUTH_ANONYMOUS_ENABLED: "true" }
    volumes:
      - ../grafana/provisioning:/etc/grafana/provisioning:ro
      - ../grafana/callboard.json:/var/lib/grafana/dashboards/callboard.json:ro

volumes:
  node-1:
  node-2:
  node-3:
