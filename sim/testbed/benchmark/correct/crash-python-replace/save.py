"""Usage: save.py FILE TEXT. Replaces the file atomically and durably."""

import os
import sys

path, text = sys.argv[1:]
temporary = f"{path}.tmp"
with open(temporary, "w") as file:
    file.write(f"{text}\n")
    file.flush()
    os.fsync(file.fileno())
os.replace(temporary, path)
directory = os.open(os.path.dirname(path) or ".", os.O_RDONLY)
os.fsync(directory)
os.close(directory)
