# A file-based job queue, and a worker that exits when the queue is unreachable and after every five jobs.
services:
  queue:
    image: box
    command: httpd -f -p 8000 -h /www
    volumes: ["./www:/www:ro", "spool:/spool"]
    restart: always

  worker:
    image: box
    command: sh /worker.sh
    environment: { QUEUE: "http://queue:8000/cgi-bin/queue" }
    volumes: ["./worker.sh:/worker.sh:ro"]
    depends_on: [queue]
    restart: always

  producer:
    image: box
    command: sleep 86400
    environment: { QUEUE: "http://queue:8000/cgi-bin/queue" }
    depends_on: [queue]
    x-eraft:
      exempt: true
      workload: if [ "$$(timeout 5 wget -qO- "$$QUEUE?add,$$$$")" = ok ]; then echo $$$$ >>/tmp/acked; fi
      check: |
        touch /tmp/acked
        tries=0
        while read -r job; do
          until [ "$$(timeout 3 wget -qO- "$$QUEUE?result,$$job")" = "$$((job * 2)) ok" ]; do
            tries=$$((tries + 1))
            test $$tries -lt 40
            sleep 1
          done
        done </tmp/acked

volumes:
  spool:
