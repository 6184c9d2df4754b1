"""A pool of threads finds the operating systems of many different user agents."""
from concurrent.futures import ThreadPoolExecutor

from ua_parser import user_agent_parser


def classify(number: int) -> None:
    agent = f"Mozilla/5.0 (Windows NT 10.0; Win64; x64) Chrome/104.0.{number}.0"
    assert user_agent_parser.ParseOS(agent)["family"] == "Windows"


with ThreadPoolExecutor(4) as pool:
    print(len(list(pool.map(classify, range(600)))), "user agents")
