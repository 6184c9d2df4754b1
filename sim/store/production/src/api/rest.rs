//! Conversations over HTTP. A wrong answer panics, which fails the run.

use std::time::Duration;

use eraft_testbed::{Error, always};

use crate::http::{self, Response};

/// Sends a request that must get the status `expected`, unless the cluster is unavailable.
async fn expect(
    expected: u16,
    server: &str,
    line: &str,
    headers: &[&str],
    body: &str,
) -> Result<Response, Error> {
    let response = http::send(server, line, headers, body).await?;
    if matches!(response.status, 503 | 504) {
        return Err(response.body.into());
    }
    assert_eq!(response.status, expected, "{line} with {headers:?}: {}", response.body);
    Ok(response)
}

pub async fn use_key(server: &str, key: &str) -> Result<(), Error> {
    let [get, head, put, delete] =
        ["GET", "HEAD", "PUT", "DELETE"].map(|method| format!("{method} /v1/kv/{key}%20"));
    let trace = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let created = expect(204, server, &put, &["If-None-Match: *", trace], "a").await?;
    let etag = created.header("etag").expect("an ETag");
    expect(412, server, &put, &["If-None-Match: *"], "b").await?;
    expect(304, server, &get, &[&format!("If-None-Match: \"0\", {etag}")], "").await?;
    expect(200, server, &head, &["If-Match: *"], "").await?;

    let (append, idempotency) = (format!("POST /v1/append/{key}%20"), format!("Idempotency-Key: \"{key}\""));
    for (status, body) in [(204, "b"), (204, "b"), (422, "c")] {
        expect(status, server, &append, &[&idempotency], body).await?;
    }
    always!(
        expect(200, server, &get, &[], "").await?.body == "ab",
        "a repeated HTTP append is executed once"
    );
    expect(412, server, &delete, &[&format!("If-Match: {etag}")], "").await?;
    let page = expect(200, server, &format!("GET /v1/kv?prefix={key}&limit=1"), &[], "").await?;
    always!(page.body.contains(key), "an HTTP scan lists an existing key");
    expect(204, server, &delete, &[], "").await?;
    expect(404, server, &delete, &[], "").await?;
    expect(404, server, &get, &[], "").await.map(drop)
}

pub async fn wait_for_key(server: &str, key: &str) -> Result<(), Error> {
    let [short, long] = ["100ms", "60"].map(|wait| format!("GET /v1/kv/{key}?wait={wait}"));
    expect(404, server, &short, &[], "").await?;
    let write = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        expect(204, server, &format!("PUT /v1/kv/{key}"), &[], "a").await
    };
    let (seen, _) = tokio::try_join!(expect(200, server, &long, &[], ""), write)?;
    always!(seen.body == "a", "an HTTP wait returns the new value");
    Ok(())
}

pub async fn make_mistakes(server: &str, key: &str) -> Result<(), Error> {
    let mistakes: [(u16, &str, &[&str]); 13] = [
        (404, "GET /v2/KEY", &[]),
        (405, "PATCH /v1/kv/KEY", &[]),
        (400, "PUT /v1/kv/KEY%zz", &[]),
        (400, "GET /v1/kv/KEY?wait=soon", &[]),
        (400, "GET /v1/kv?limit=0", &[]),
        (400, "GET /v1/kv?prefx=KEY", &[]),
        (400, "PUT /v1/kv/KEY", &["If-Match: \"unclosed"]),
        (400, "PUT /v1/kv/KEY", &["Idempotency-Key: \"\""]),
        (403, "PUT /v1/kv/KEY", &["Host: other.example"]),
        (403, "PUT /v1/kv/KEY", &["Origin: http://other.example"]),
        (413, "PUT /v1/kv/KEY", &["Content-Length: 5000", "Expect: 100-continue"]),
        (415, "PUT /v1/kv/KEY", &["Content-Encoding: gzip"]),
        // None of the requests above may have created the key.
        (404, "GET /v1/kv/KEY", &[]),
    ];
    for (status, line, headers) in mistakes {
        expect(status, server, &line.replace("KEY", key), headers, "").await?;
    }
    for line in ["GET /v1/health", "GET /v1/openapi.json"] {
        expect(200, server, line, &[], "").await?;
    }
    Ok(())
}

pub async fn read_admin_pages(port: u16) -> Result<(), Error> {
    let server = format!("n1:{port}");
    for path in ["/", "/page.js", "/livez", "/readyz?verbose", "/metrics"] {
        expect(200, &server, &format!("GET {path}"), &[], "").await?;
    }
    expect(404, &server, "GET /readyz/unknown", &[], "").await?;
    http::events(&server, "/events", 2).await
}
