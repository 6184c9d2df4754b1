// Request handlers share the logger of their component. A logrus hook adds the host's name to each line.
package main

import (
	"bytes"
	"fmt"
	"log"
	"sync"

	"github.com/sirupsen/logrus"
)

type hostField struct{}

func (hostField) Levels() []logrus.Level { return logrus.AllLevels }

func (hostField) Fire(entry *logrus.Entry) error {
	entry.Data["host"] = "app"
	return nil
}

func main() {
	var output bytes.Buffer
	logger := logrus.New()
	logger.SetOutput(&output)
	logger.AddHook(hostField{})
	component := logger.WithField("component", "api")
	var handlers sync.WaitGroup
	for handler := 0; handler < 4; handler++ {
		handlers.Add(1)
		go func() {
			defer handlers.Done()
			for request := 0; request < 50; request++ {
				component.Info("received a request")
				component.WithField("request", request).Info("sent the response")
			}
		}()
	}
	handlers.Wait()
	lines := bytes.Count(output.Bytes(), []byte("host=app"))
	if lines != 400 {
		log.Fatalf("the log has %d of 400 lines", lines)
	}
	fmt.Println(lines, "lines")
}
