// The environment of all stores. env.rs explains its purpose.

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <mutex>
#include <string>
#include <vector>

#include "leveldb/env.h"

// The definition in LevelDB's db/c.cc. Its C API can only create the default environment.
struct leveldb_env_t {
  leveldb::Env* rep;
  bool is_default;
};

namespace {

// Further files are freed immediately, so that a large deletion cannot exhaust the file descriptors. Most held files are tables, whose
// own descriptors LevelDB has just closed.
constexpr size_t kHeldFilesMax = 32;

// LevelDB would create its files with the mode 644, so they are created before it opens them. An existing file is not opened,
// because closing it would release this process's lock on it.
leveldb::Status CreatePrivately(const std::string& path) {
  const int file = open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
  if (file >= 0) {
    close(file);
  } else if (errno != EEXIST) {
    // The errors of LevelDB's own environment.
    return errno == ENOENT ? leveldb::Status::NotFound(path, std::strerror(errno))
                           : leveldb::Status::IOError(path, std::strerror(errno));
  }
  return leveldb::Status::OK();
}

class StoreEnv final : public leveldb::EnvWrapper {
 public:
  StoreEnv() : EnvWrapper(leveldb::Env::Default()) {}

  leveldb::Status NewWritableFile(const std::string& path, leveldb::WritableFile** result) override {
    *result = nullptr;
    const leveldb::Status created = CreatePrivately(path);
    return created.ok() ? target()->NewWritableFile(path, result) : created;
  }

  leveldb::Status NewLogger(const std::string& path, leveldb::Logger** result) override {
    *result = nullptr;
    const leveldb::Status created = CreatePrivately(path);
    return created.ok() ? target()->NewLogger(path, result) : created;
  }

  leveldb::Status LockFile(const std::string& path, leveldb::FileLock** lock) override {
    *lock = nullptr;
    const leveldb::Status created = CreatePrivately(path);
    return created.ok() ? target()->LockFile(path, lock) : created;
  }

  leveldb::Status DeleteFile(const std::string& path) override {
    // The lock keeps the file open until its name is gone.
    std::lock_guard<std::mutex> lock(mutex_);
    // A file that cannot be opened is only deleted more slowly.
    const int file = held_.size() < kHeldFilesMax ? open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK) : -1;
    if (file >= 0) {
      // The queue is first in, first out, so the space is free before this store's next compaction.
      if (held_.empty()) Schedule([](void* env) { static_cast<StoreEnv*>(env)->FreeDeletedFiles(); }, this);
      held_.push_back(file);
    }
    return target()->DeleteFile(path);
  }

  void FreeDeletedFiles() {
    std::lock_guard<std::mutex> lock(mutex_);
    for (const int file : held_) close(file);
    held_.clear();
  }

 private:
  std::mutex mutex_;
  std::vector<int> held_;
};

// It is never destroyed, because LevelDB's background thread runs until the process exits.
StoreEnv* Instance() {
  static StoreEnv* const env = new StoreEnv;
  return env;
}

}  // namespace

extern "C" leveldb_env_t* eraft_leveldb_env() {
  static leveldb_env_t env{Instance(), true};
  return &env;
}

extern "C" void eraft_leveldb_free_deleted_files() { Instance()->FreeDeletedFiles(); }
