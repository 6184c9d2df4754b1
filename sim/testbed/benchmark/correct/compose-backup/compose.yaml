# A bookmark service, and a backup job that pulls a verified archive, sleeps, exits and is started again.
x-service: &service
  image: box
  init: true
  env_file: settings.env

services:
  app:
    <<: *service
    command: httpd -f -p 8000 -h /www
    volumes: ["./www:/www:ro", "bookmarks:/bookmarks"]
    restart: unless-stopped

  backup:
    <<: *service
    command: timeout 30 sh /backup.sh
    volumes: ["./backup.sh:/backup.sh:ro", "archives:/archives"]
    depends_on: [app]
    restart: always
    x-eraft:
      check: |
        for attempt in $$(seq 40); do
          if timeout 3 wget -qO /tmp/live.tgz "$$APP_URL/export" && tar tzf /tmp/live.tgz >/tmp/live &&
            tar tzf /archives/latest.tgz >/tmp/saved && [ "$$(sort /tmp/live)" = "$$(sort /tmp/saved)" ]; then exit 0; fi
          sleep 1
        done
        exit 1

  user:
    <<: *service
    command: sleep 86400
    depends_on: [app]
    x-eraft:
      exempt: true
      workload: if [ "$$(timeout 5 wget -qO- "$$APP_URL/add?$$$$")" = added ]; then echo $$$$ >>/tmp/acked; fi
      check: |
        touch /tmp/acked
        for delay in 1 2 4 8 16 0; do
          timeout 4 wget -qO /tmp/export.tgz "$$APP_URL/export" && break
          sleep $$delay
        done
        tar tzf /tmp/export.tgz >/tmp/stored
        while read -r id; do grep -qxF "./$$id" /tmp/stored; done </tmp/acked

volumes:
  bookmarks:
  archives:
