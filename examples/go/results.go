package main

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"

	"google.golang.org/grpc"

	pb "intertie.example/api/federation/v1"
)

// A HELD task waits for its user, so stop waiting for it too.
var settled = map[pb.TaskState]bool{
	pb.TaskState_TASK_STATE_SUCCEEDED: true,
	pb.TaskState_TASK_STATE_FAILED:    true,
	pb.TaskState_TASK_STATE_CANCELLED: true,
	pb.TaskState_TASK_STATE_HELD:      true,
}

// watch prints the events of a task until it has settled. The resume token bridges any outage.
func watch(s *session, task *pb.Task) (*pb.Task, error) {
	request := &pb.WatchTasksRequest{Parent: s.parent, Tasks: []string{task.Name}, SendInitial: true}
	waitsFor := ""
	err := s.retry(func(ctx context.Context) error {
		stream, err := pb.NewTaskServiceClient(s.federation).WatchTasks(ctx, request)
		if err != nil {
			return err
		}
		for !settled[task.State] {
			changes, err := stream.Recv()
			if err != nil {
				return err
			}
			for _, event := range changes.Events {
				log.Printf("%s %s", event.Reason, event.Message)
			}
			for _, changed := range changes.Tasks {
				if changed.State != task.State {
					log.Print(changed.State)
				}
				task = changed
			}
			if detail := task.Wait.GetDetail(); detail != "" && detail != waitsFor {
				waitsFor = detail
				log.Printf("waiting: %s", detail)
			}
			if changes.ResumeToken != "" {
				request.ResumeToken = changes.ResumeToken
				request.SendInitial = false
			}
		}
		return nil
	})
	return task, err
}

// fetchResults prints the log of the last run, and downloads the outputs.
func fetchResults(s *session, task *pb.Task, out string) error {
	if len(task.Runs) == 0 || task.Runs[len(task.Runs)-1].StartTime == nil {
		return nil
	}
	run := task.Runs[len(task.Runs)-1]
	region := run.Region
	if len(run.Holders) > 0 {
		region = run.Holders[len(run.Holders)-1]
	}
	request := &pb.ReadTaskLogsRequest{Name: task.Name, Run: run.N, Stream: "combined"}
	err := atResults(s, task, region, func(ctx context.Context, server *grpc.ClientConn) error {
		stream, err := pb.NewTaskServiceClient(server).ReadTaskLogs(ctx, request)
		for err == nil {
			var chunk *pb.ReadTaskLogsResponse
			if chunk, err = stream.Recv(); err == nil {
				request.Offset = chunk.Offset + int64(len(chunk.Data))
				_, err = os.Stdout.Write(chunk.Data)
			}
		}
		return unlessEOF(err)
	})
	if err != nil {
		return err
	}
	return download(s, task, region, 0, out)
}

// atResults retries step at the server that has the results. Those of a stored payload are only at
// the gateway of their region.
func atResults(s *session, task *pb.Task, region string, step serverStep) error {
	return s.retry(func(ctx context.Context) error {
		if task.Spec.GetPayload() == nil {
			return step(ctx, s.federation)
		}
		return s.atGateway(ctx, region, "task", task.Name, step)
	})
}

// download saves the outputs in out. Those of earlier runs in other regions go to `out.run-N`.
func download(s *session, task *pb.Task, region string, run int32, out string) error {
	var otherRuns []*pb.RunLocation
	request := &pb.ListTaskOutputsRequest{Parent: task.Name, Run: run}
	err := atResults(s, task, region, func(ctx context.Context, server *grpc.ClientConn) error {
		tasks := pb.NewTaskServiceClient(server)
		for {
			page, err := tasks.ListTaskOutputs(ctx, request)
			if err != nil {
				return err
			}
			for _, output := range page.Outputs {
				if err := save(ctx, tasks, task.Name, output, out); err != nil {
					return err
				}
			}
			otherRuns = page.OtherRuns
			if request.PageToken = page.NextPageToken; request.PageToken == "" {
				log.Printf("downloaded the outputs to %s", out)
				return os.MkdirAll(out, 0o777)
			}
		}
	})
	for _, other := range otherRuns {
		if err == nil && run == 0 {
			err = download(s, task, other.Region, other.N, fmt.Sprintf("%s.run-%d", out, other.N))
		}
	}
	return err
}

// save downloads one output and verifies it. It resumes a file that an earlier attempt has begun.
func save(ctx context.Context, tasks pb.TaskServiceClient, task string, output *pb.TaskOutput, out string) error {
	if !fs.ValidPath(output.Path) {
		return fmt.Errorf("the server lists a path outside %s: %q", out, output.Path)
	}
	local := filepath.Join(out, output.Path)
	if output.Symlink != "" { // A link could lead later files out of the directory.
		log.Printf("skipped the symbolic link %q", output.Path)
		return nil
	}
	if output.Directory {
		return os.MkdirAll(local, 0o777)
	}
	if err := os.MkdirAll(filepath.Dir(local), 0o777); err != nil {
		return err
	}
	file, err := os.OpenFile(local, os.O_WRONLY|os.O_CREATE, fs.FileMode(output.Mode).Perm()|0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	offset, err := file.Seek(0, io.SeekEnd)
	if err == nil && offset < output.SizeBytes {
		request := &pb.ReadTaskOutputRequest{Name: task, Path: output.Path, Run: output.Run, Rank: output.Rank, Offset: offset}
		err = copyOutput(ctx, tasks, request, file)
	}
	if err != nil {
		return err
	}
	digest, err := digestOf(local)
	if err == nil && digest != output.Sha256 {
		return fmt.Errorf("%q differs from its listing", output.Path)
	}
	return err
}

func copyOutput(ctx context.Context, tasks pb.TaskServiceClient, request *pb.ReadTaskOutputRequest, file io.Writer) error {
	stream, err := tasks.ReadTaskOutput(ctx, request)
	for err == nil {
		var chunk *pb.ReadTaskOutputResponse
		if chunk, err = stream.Recv(); err == nil {
			_, err = file.Write(chunk.Data)
		}
	}
	return unlessEOF(err)
}

func unlessEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}
