# A sharded cluster on one host: three controllers and two groups of three nodes.
#
#   docker build -f deploy/Dockerfile -t eraft .
#   docker compose -f deploy/compose.yaml up -d
#   docker compose -f deploy/compose.yaml run --rm join       # once, to assign shards to the groups
#   docker compose -f deploy/compose.yaml exec ctrler1 eraft put greeting hello
#
# Each group has its own network. The `shared` network connects the groups, the controllers and clients.
name: eraft

x-node: &node
  image: eraft
  pull_policy: never
  restart: unless-stopped
  # Must exceed --drain (5s) plus the 5s allowed for closing the stores.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    ERAFT_CTRLERS: "ctrler1:5001,ctrler2:5001,ctrler3:5001"
    ERAFT_LISTEN: "0.0.0.0:5001"
    ERAFT_ADMIN: "0.0.0.0:9001"
    # TLS is off, so every container on these networks, and every user of this host, has full access. Publish no port.
    ERAFT_INSECURE: "true"
x-ctrler: &ctrler
  <<: *node
  networks: [ctrler, shared]
x-g100: &g100
  <<: *node
  networks: [g100, shared]
x-g101: &g101
  <<: *node
  networks: [g101, shared]

services:
  ctrler1:
    <<: *ctrler
    command: serve ctrler --id 1 --cluster ctrler1:5001,ctrler2:5001,ctrler3:5001
    volumes: ["ctrler1:/data"]
  ctrler2:
    <<: *ctrler
    command: serve ctrler --id 2 --cluster ctrler1:5001,ctrler2:5001,ctrler3:5001
    volumes: ["ctrler2:/data"]
  ctrler3:
    <<: *ctrler
    command: serve ctrler --id 3 --cluster ctrler1:5001,ctrler2:5001,ctrler3:5001
    volumes: ["ctrler3:/data"]

  g100-1:
    <<: *g100
    command: serve shard --gid 100 --id 1 --cluster g100-1:5001,g100-2:5001,g100-3:5001
    volumes: ["g100-1:/data"]
  g100-2:
    <<: *g100
    command: serve shard --gid 100 --id 2 --cluster g100-1:5001,g100-2:5001,g100-3:5001
    volumes: ["g100-2:/data"]
  g100-3:
    <<: *g100
    command: serve shard --gid 100 --id 3 --cluster g100-1:5001,g100-2:5001,g100-3:5001
    volumes: ["g100-3:/data"]

  g101-1:
    <<: *g101
    command: serve shard --gid 101 --id 1 --cluster g101-1:5001,g101-2:5001,g101-3:5001
    volumes: ["g101-1:/data"]
  g101-2:
    <<: *g101
    command: serve shard --gid 101 --id 2 --cluster g101-1:5001,g101-2:5001,g101-3:5001
    volumes: ["g101-2:/data"]
  g101-3:
    <<: *g101
    command: serve shard --gid 101 --id 3 --cluster g101-1:5001,g101-2:5001,g101-3:5001
    volumes: ["g101-3:/data"]

  join:
    <<: *node
    profiles: [join]
    restart: "no"
    networks: [shared]
    command: >-
      join 100=g100-1:5001,g100-2:5001,g100-3:5001 101=g101-1:5001,g101-2:5001,g101-3:5001 --timeout 60s

networks:
  ctrler:
  g100:
  g101:
  shared:

volumes:
  ctrler1:
  ctrler2:
  ctrler3:
  g100-1:
  g100-2:
  g100-3:
  g101-1:
  g101-2:
  g101-3:
