"""Adjusts the requests that Schemathesis generates in tests/cli/applications.rs."""

import itertools
import re

import schemathesis

requests, queries = itertools.count(), itertools.count()


@schemathesis.hook
def before_call(context, case, kwargs):
    # A valid long poll would look like a hanging server.
    if re.match(r"[\s+.]*[0-9]", str((case.query or {}).get("wait"))):
        case.query["wait"] = "1ms"
    # These routes also wait by default.
    if case.path in ("/v1/watch", "/v1/locks/{key}"):
        case.query = {"wait": "1ms", **(case.query or {})}
    # A random condition almost never holds, so every second valid request goes without one and can succeed.
    if case.headers and case.meta.generation.mode.is_positive and next(requests) % 2:
        for name in ("If-Match", "If-None-Match", "Idempotency-Key"):
            case.headers.pop(name, None)
    if case.query and case.meta.generation.mode.is_positive and next(queries) % 2:
        for name in ("if_version", "lease", "versions", "cursor"):
            case.query.pop(name, None)
        if "ttl" in case.query:
            case.query["ttl"] = "1h"


@schemathesis.hook
def after_call(context, case, response):
    with open("statuses.txt", "a") as statuses:
        print(case.method.upper(), response.status_code, file=statuses)
