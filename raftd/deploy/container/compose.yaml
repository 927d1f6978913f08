# Three nodes with mutual TLS and two replicas of an application, on one machine:
#   podman compose up
#   podman compose exec raftd1 raftctl status
#   podman compose exec app raftctl kv get orders/count
# Each `up` renews the certificates. For a client on this machine, at https://localhost:2379:
#   podman compose cp app:/tls .
x-hardened: &hardened
  image: localhost/raftd
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *hardened
  restart: on-failure
  stop_grace_period: 30s
  depends_on:
    certificates: {condition: service_completed_successfully}
  environment:
    RAFTD_PEERS: 1=raftd1:7001,2=raftd2:7001,3=raftd3:7001
    RAFTD_LISTEN: 0.0.0.0:7001
    RAFTD_METRICS_LISTEN: 0.0.0.0:7080
    RAFTD_CLIENT_LISTEN: 0.0.0.0:2379
    RAFTD_TLS_CA: /tls/ca.crt
    RAFTD_CLIENT_CA: /tls/client-ca.crt

services:
  # Only this service has the keys of the CAs. Every other container gets only its own key.
  certificates:
    <<: *hardened
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE]
    entrypoint: [sh, -ec]
    command:
      - |
        cd /certificates
        test -e ca/ca.crt || raftctl tls init --cluster compose --dir ca
        raftctl tls issue-client orders --read-write --prefix orders/ --days 397 \
          --dir ca --out app --renew
        cp ca/ca.crt app
        for id in 1 2 3; do
          raftctl tls issue $$id --host raftd$$id --host localhost --dir ca --out $$id --renew
          cp ca/ca.crt ca/client-ca.crt $$id
        done
        chown -R 7001:7001 app 1 2 3
    volumes:
      - ca:/certificates/ca
      - tls-app:/certificates/app
      - tls1:/certificates/1
      - tls2:/certificates/2
      - tls3:/certificates/3
  raftd1:
    <<: *node
    command:
      [--id, "1", --advertise, "raftd1:7001", --tls-cert, /tls/node-1.crt, --tls-key, /tls/node-1.key]
    ports: ["127.0.0.1:7080:7080", "127.0.0.1:2379:2379"]
    volumes: ["data1:/data", "tls1:/tls:ro"]
  raftd2:
    <<: *node
    command:
      [--id, "2", --advertise, "raftd2:7001", --tls-cert, /tls/node-2.crt, --tls-key, /tls/node-2.key]
    volumes: ["data2:/data", "tls2:/tls:ro"]
  raftd3:
    <<: *node
    command:
      [--id, "3", --advertise, "raftd3:7001", --tls-cert, /tls/node-3.crt, --tls-key, /tls/node-3.key]
    volumes: ["data3:/data", "tls3:/tls:ro"]
  app:
    <<: *hardened
    restart: on-failure
    init: true
    deploy: {replicas: 2}
    depends_on:
      certificates: {condition: service_completed_successfully}
    entrypoint: [python, /example/worker.py]
    environment:
      RAFTCTL_SOCKET: ""
      RAFTCTL_ENDPOINT: https://raftd1:2379,https://raftd2:2379,https://raftd3:2379
      RAFTCTL_CACERT: /tls/ca.crt
      RAFTCTL_CERT: /tls/client-orders.crt
      RAFTCTL_KEY_FILE: /tls/client-orders.key
    volumes: ["../example:/example:ro", "tls-app:/tls:ro"]

volumes: {data1: {}, data2: {}, data3: {}, ca: {}, tls1: {}, tls2: {}, tls3: {}, tls-app: {}}
