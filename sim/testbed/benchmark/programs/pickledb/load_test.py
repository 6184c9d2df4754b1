"""Opens a database, and saves it after each of a few updates."""
import pickledb

# Version 1.0 has renamed both calls.
db = pickledb.load("app.db", False) if hasattr(pickledb, "load") else pickledb.PickleDB("app.db")
save = getattr(db, "dump", None) or db.save
for page in range(5):
    db.set(f"page{page}", (db.get(f"page{page}") or 0) + 1)
    save()
print(db.get("page0"), "visits")
