# A key-value store with a line protocol behind a TCP gateway that waits up to 45 s for it at each start.
services:
  store:
    image: box
    command: nc -ll -p 7001 -e sh /app/session.sh
    init: true
    working_dir: /store
    volumes: ["./app:/app:ro", "store:/store"]
    healthcheck:
      test: echo ping | timeout 2 nc 127.0.0.1 7001 | grep -qx pong
      interval: 1s
      retries: 30
    restart: on-failure

  gateway:
    image: box
    command:
      - sh
      - -ec
      - |
        sh /app/request.sh store 7001 ping
        exec nc -ll -p 7000 -e nc -w 3 store 7001
    init: true
    volumes: ["./app:/app:ro"]
    depends_on:
      store: { condition: service_healthy }

  client:
    image: box
    command: sleep 86400
    volumes: ["./app:/app:ro"]
    depends_on: [gateway]
    x-eraft:
      exempt: true
      workload: sh /app/request.sh gateway 7000 "set key$$$$ value$$$$"; echo $$$$ >>/tmp/acked
      check: |
        touch /tmp/acked
        while read -r id; do
          test "$$(sh /app/request.sh gateway 7000 "get key$$id")" = "value$$id ok"
        done </tmp/acked

volumes:
  store:
