// The environment of all stores. env.rs explains its purpose.

#include <fcntl.h>
#include <unistd.h>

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

class DeferringEnv final : public leveldb::EnvWrapper {
 public:
  DeferringEnv() : EnvWrapper(leveldb::Env::Default()) {}

  leveldb::Status DeleteFile(const std::string& path) override {
    // The lock keeps the file open until its name is gone.
    std::lock_guard<std::mutex> lock(mutex_);
    // A file that cannot be opened is only deleted more slowly.
    const int file = held_.size() < kHeldFilesMax ? open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK) : -1;
    if (file >= 0) {
      // The queue is first in, first out, so the space is free before this store's next compaction.
      if (held_.empty()) Schedule([](void* env) { static_cast<DeferringEnv*>(env)->FreeDeletedFiles(); }, this);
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
DeferringEnv* Instance() {
  static DeferringEnv* const env = new DeferringEnv;
  return env;
}

}  // namespace

extern "C" leveldb_env_t* eraft_leveldb_env() {
  static leveldb_env_t env{Instance(), true};
  return &env;
}

extern "C" void eraft_leveldb_free_deleted_files() { Instance()->FreeDeletedFiles(); }
