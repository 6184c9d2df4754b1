// Workers write their reports into one directory for each day, on a file system in memory.
package main

import (
	"fmt"
	"log"
	"sync"

	"github.com/spf13/afero"
)

const workers, days = 4, 50

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	fs := afero.NewMemMapFs()
	var group sync.WaitGroup
	for worker := 0; worker < workers; worker++ {
		group.Add(1)
		go func(worker int) {
			defer group.Done()
			for day := 0; day < days; day++ {
				directory := fmt.Sprint("/reports/", day)
				must(fs.MkdirAll(directory, 0o755))
				must(afero.WriteFile(fs, fmt.Sprint(directory, "/", worker), []byte("report"), 0o644))
			}
		}(worker)
	}
	group.Wait()
	for day := 0; day < days; day++ {
		files, err := afero.ReadDir(fs, fmt.Sprint("/reports/", day))
		must(err)
		if len(files) != workers {
			log.Fatalf("missing files: day %d has %d of %d", day, len(files), workers)
		}
	}
	fmt.Println(workers*days, "files")
}
