"""Downloads a file in chunks. A download may fail, but one that succeeds must be complete."""
import urllib3

pool = urllib3.PoolManager(timeout=2, retries=False)
for _ in range(3):
    try:
        response = pool.request("GET", "http://server:8000/file", preload_content=False)
        size = sum(len(chunk) for chunk in response.stream())
    except urllib3.exceptions.HTTPError as error:
        print("failed:", error)
    else:
        assert response.status != 200 or size == 1_000_000, f"incomplete download: {size} bytes"
        print(size, "bytes")
