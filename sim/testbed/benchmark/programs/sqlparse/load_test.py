"""A pool of threads formats SQL statements."""
from concurrent.futures import ThreadPoolExecutor

import sqlparse


def format_query(number: int) -> None:
    text = sqlparse.format(f"select name from users where id = {number}", keyword_case="upper")
    assert text == f"SELECT name FROM users WHERE id = {number}", f"wrong result: {text}"


with ThreadPoolExecutor(4) as pool:
    print(len(list(pool.map(format_query, range(40)))), "statements")
