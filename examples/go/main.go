// Submit a directory with a residency and a latency limit, watch the task, and download its outputs.
//
// Usage: submit -dir DIR -out NEW_DIR [-within AREA,...] [-max-rtt 50ms] COMMAND...
// INTERTIE_CREDENTIAL holds the secret of a service account. See docs/tasks/go.md.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"

	pb "intertie.example/api/federation/v1"
)

func main() {
	log.SetFlags(0)
	if err := run(); err != nil {
		if info := errorInfo(err); info != nil {
			log.Fatalf("%s: %s", info.Reason, status.Convert(err).Message())
		}
		log.Fatal(err)
	}
}

func run() error {
	dir := flag.String("dir", "", "directory to upload as the work directory")
	out := flag.String("out", "", "new directory for the outputs")
	within := flag.String("within", "", "allowed jurisdictions, such as DE or DE,FR")
	maxRTT := flag.Duration("max-rtt", 0, "longest round trip from this machine to the region")
	flag.Parse()
	if _, err := os.Lstat(*out); *dir == "" || *out == "" || err == nil || flag.NArg() == 0 {
		return errors.New("give -dir, an -out that does not exist, and a command")
	}
	s, err := newSession(os.Getenv("INTERTIE_CREDENTIAL"))
	if err != nil {
		return err
	}

	spec := &pb.TaskSpec{Name: "from-go", Residency: &pb.Residency{}}
	if *within != "" {
		spec.Residency.Within = strings.Split(*within, ",")
	}
	if *maxRTT != 0 {
		if spec.Latency, err = measureLatency(s, *maxRTT); err != nil {
			return err
		}
	}
	task, err := submit(s, spec, *dir, flag.Args())
	if err != nil {
		return err
	}
	log.Printf("submitted %s", task.Name)
	if task, err = watch(s, task); err != nil {
		return err
	}
	if err = fetchResults(s, task, *out); err != nil {
		return err
	}
	if task.State != pb.TaskState_TASK_STATE_SUCCEEDED {
		return fmt.Errorf("%s: %s", strings.TrimSpace(task.State.String()+" "+task.Held.GetCode()), task.Message)
	}
	return nil
}

// errorInfo returns the stable reason of a server's error, or nil.
func errorInfo(err error) *errdetails.ErrorInfo {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}
