"""A pool of threads looks up the records of a document by their IDs."""
from concurrent.futures import ThreadPoolExecutor

import jmespath

DOCUMENT = {"users": {f"u{number}": {"age": number} for number in range(600)}}


def look_up(number: int) -> None:
    assert jmespath.search(f"users.u{number}.age", DOCUMENT) == number


with ThreadPoolExecutor(4) as pool:
    print(len(list(pool.map(look_up, range(600)))), "searches")
