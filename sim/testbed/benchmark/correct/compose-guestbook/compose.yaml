# A CGI guestbook on a named volume, with a health check and a restart policy.
services:
  web:
    image: box
    command: httpd -f -p 8000 -h /www
    volumes:
      - ./www:/www:ro
      - entries:/entries
    ports: ["8000:8000"]
    healthcheck:
      test: timeout 2 wget -qO /dev/null http://127.0.0.1:8000/cgi-bin/list
      interval: 2s
      retries: 10
    restart: unless-stopped

  visitor:
    image: box
    command: sleep 86400
    depends_on:
      web: { condition: service_healthy }
    x-eraft:
      exempt: true
      workload: |
        name=guest$$$$
        for delay in 1 1 2 4 8 16 0; do
          if [ "$$(timeout 3 wget -qO- "http://web:8000/cgi-bin/sign?$$name")" = signed ]; then
            echo "$$name" >>/tmp/acked
            exit 0
          fi
          sleep $$delay
        done
        exit 1
      check: |
        touch /tmp/acked
        timeout 30 wget -qO /tmp/stored http://web:8000/cgi-bin/list
        while read -r name; do grep -qx "$$name" /tmp/stored; done </tmp/acked

volumes:
  entries:
