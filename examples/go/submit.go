package main

// The comments on TaskService and TaskSpec.payload in proto/ describe the steps in this file.

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "intertie.example/api/federation/v1"
	regional "intertie.example/api/regional/v1"
)

const chunkBytes = 1 << 20

// submit creates a task. So far, spec has only routing metadata, which the federation may see.
func submit(s *session, spec *pb.TaskSpec, dir string, command []string) (*pb.Task, error) {
	files, err := listFiles(dir)
	if err != nil {
		return nil, err
	}
	var allowed *pb.CheckResidencyResponse
	err = s.retry(func(ctx context.Context) (err error) {
		request := &pb.CheckResidencyRequest{Parent: s.parent, Spec: spec}
		allowed, err = pb.NewTaskServiceClient(s.federation).CheckResidency(ctx, request)
		return err
	})
	if err != nil {
		return nil, err
	}
	spec.Residency = allowed.Residency
	spec.Run = &pb.RunSpec{Command: command, Files: files}
	if len(allowed.Gateways) == 0 {
		err = s.retry(func(ctx context.Context) error { return upload(ctx, s.federation, spec, dir) })
	} else {
		err = s.retry(func(ctx context.Context) error { return storePayload(ctx, s, allowed.Gateways, spec, dir) })
	}
	if err != nil {
		return nil, err
	}

	// With the same request ID, a repeated call cannot create a second task.
	id := randomBytes(16)
	requestID := fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
	var task *pb.Task
	err = s.retry(func(ctx context.Context) (err error) {
		request := &pb.CreateTaskRequest{Parent: s.parent, Spec: spec, RequestId: requestID}
		task, err = pb.NewTaskServiceClient(s.federation).CreateTask(ctx, request)
		return err
	})
	return task, err
}

// storePayload stores the spec and its files at up to two gateways. If that succeeds, it replaces
// the payload fields of spec with their placeholders.
func storePayload(ctx context.Context, s *session, gateways []string, spec *pb.TaskSpec, dir string) error {
	spec.Payload = &pb.PayloadRef{Salt: fmt.Sprintf("%x", randomBytes(32))}
	serialized, err := proto.Marshal(spec)
	if err != nil {
		return err
	}
	store := func(ctx context.Context, gateway *grpc.ClientConn) error {
		if err := upload(ctx, gateway, spec, dir); err != nil {
			return err
		}
		// The response is ignored, so that the gateway cannot change the task.
		request := &regional.StorePayloadRequest{Parent: s.parent, SerializedSpec: serialized}
		_, err := regional.NewPayloadServiceClient(gateway).StorePayload(ctx, request)
		return err
	}
	var regions []string
	for _, region := range gateways {
		if err = s.atGateway(ctx, region, "upload", s.parent, store); err != nil {
			log.Printf("%s has not stored the payload: %v", region, err)
		} else if regions = append(regions, region); len(regions) == 2 {
			break
		}
	}
	if regions == nil {
		return err
	}

	placeholders := &pb.RunSpec{Command: []string{"-"}}
	if len(spec.Run.Files) > 0 {
		total := &pb.FileRef{Path: "-", Sha256: strings.Repeat("0", 64), Mode: 0o644}
		for _, file := range spec.Run.Files {
			total.SizeBytes += file.SizeBytes
		}
		placeholders.Files = []*pb.FileRef{total}
	}
	spec.Run = placeholders
	spec.Payload = &pb.PayloadRef{Sha256: fmt.Sprintf("%x", sha256.Sum256(serialized)), Regions: regions}
	return nil
}

// listFiles returns the entries of run.files for a directory.
func listFiles(dir string) (files []*pb.FileRef, err error) {
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		local := filepath.Join(dir, name)
		info, err := entry.Info()
		if err != nil {
			return err
		}
		file := &pb.FileRef{Path: name}
		switch {
		case info.IsDir():
			if children, err := os.ReadDir(local); err != nil || len(children) > 0 {
				return err // Only an empty directory needs an entry.
			}
			file.Directory = true
		case info.Mode()&fs.ModeSymlink != 0:
			file.Symlink, err = os.Readlink(local)
		case info.Mode().IsRegular():
			file.Mode = int32(info.Mode().Perm())
			file.SizeBytes = info.Size()
			file.Sha256, err = digestOf(local)
		default:
			err = fmt.Errorf("%s is not a regular file; remove it", local)
		}
		files = append(files, file)
		return err
	})
	return files, err
}

// upload sends those files of a spec that the server lacks, and resumes unfinished ones.
func upload(ctx context.Context, server *grpc.ClientConn, spec *pb.TaskSpec, dir string) error {
	blobs := pb.NewBlobServiceClient(server)
	for _, file := range spec.Run.Files {
		if file.Sha256 == "" {
			continue
		}
		stats, err := blobs.StatBlobs(ctx, &pb.StatBlobsRequest{Sha256: []string{file.Sha256}})
		if err != nil {
			return err
		}
		for _, stat := range stats.Blobs {
			if stat.Exists {
				continue
			}
			local := filepath.Join(dir, file.Path)
			first := &pb.UploadBlobRequest{
				Sha256: file.Sha256, SizeBytes: file.SizeBytes, Offset: stat.SizeBytes, Residency: spec.Residency,
			}
			if err := uploadFile(ctx, blobs, local, first); err != nil {
				return err
			}
		}
	}
	return nil
}

func uploadFile(ctx context.Context, blobs pb.BlobServiceClient, local string, first *pb.UploadBlobRequest) error {
	file, err := os.Open(local)
	if err != nil {
		return err
	}
	defer file.Close()
	stream, err := blobs.UploadBlob(ctx)
	if err != nil {
		return err
	}
	// If Send fails, CloseAndRecv returns the reason.
	sendErr := stream.Send(first)
	for offset := first.Offset; sendErr == nil && offset < first.SizeBytes; {
		data := make([]byte, chunkBytes)
		size, err := file.ReadAt(data, offset)
		if size == 0 {
			return fmt.Errorf("cannot read all of %s: %w", local, err)
		}
		sendErr = stream.Send(&pb.UploadBlobRequest{Offset: offset, Data: data[:size]})
		offset += int64(size)
	}
	_, err = stream.CloseAndRecv()
	return err
}

func digestOf(local string) (string, error) {
	file, err := os.Open(local)
	if err != nil {
		return "", err
	}
	defer file.Close()
	hash := sha256.New()
	_, err = io.Copy(hash, file)
	return fmt.Sprintf("%x", hash.Sum(nil)), err
}

func randomBytes(size int) []byte {
	data := make([]byte, size)
	if _, err := rand.Read(data); err != nil {
		panic(err)
	}
	return data
}
