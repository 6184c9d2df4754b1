# A one-off job that builds a site into a volume, and two web servers without a restart policy that serve it.
services:
  build:
    image: box
    command: sh /src/build.sh
    environment:
      SITE_TITLE: ${SITE_TITLE:-Handbook}
    volumes:
      - .:/src:ro
      - site:/site

  web:
    image: box
    command: httpd -f -p 8000 -h /site
    init: true
    read_only: true
    deploy: { replicas: 2 }
    volumes:
      - site:/site:ro
    depends_on:
      build: { condition: service_completed_successfully }

  reader:
    image: box
    command: sleep 86400
    volumes:
      - ./fetch.sh:/fetch.sh:ro
    depends_on: [web]
    x-eraft:
      exempt: true
      workload: |
        page=$$(sh /fetch.sh http://web:8000/install.html)
        test "$$page" = "<html><h1>${SITE_TITLE:-Handbook}: install</h1></html>"
      check: |
        for name in index install faq; do
          sh /fetch.sh "http://web:8000/$$name.html" | grep -F ": $$name</h1>"
        done

volumes:
  site:
