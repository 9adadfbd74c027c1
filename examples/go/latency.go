package main

// The comment on MeasuredRtt in proto/ describes the probes.

import (
	"context"
	"errors"
	"net"
	"path"
	"sort"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "intertie.example/api/federation/v1"
)

const probes = 20

// measureLatency returns a latency limit from this machine, with the round trip to each region.
func measureLatency(s *session, maxRTT time.Duration) (*pb.Latency, error) {
	var regions []*pb.Region
	request := &pb.ListRegionsRequest{}
	err := s.retry(func(ctx context.Context) error {
		for {
			page, err := pb.NewRegionServiceClient(s.federation).ListRegions(ctx, request)
			if err != nil {
				return err
			}
			regions = append(regions, page.Regions...)
			if request.PageToken = page.NextPageToken; request.PageToken == "" {
				return nil
			}
		}
	})
	if err != nil {
		return nil, err
	}

	trips := make([][]time.Duration, len(regions))
	var lock sync.Mutex
	var pending sync.WaitGroup
	for n := 0; n < probes; n++ {
		for i, region := range regions {
			pending.Add(1)
			go func(i int, beacon string) {
				defer pending.Done()
				if trip, ok := probe(beacon); ok {
					lock.Lock()
					defer lock.Unlock()
					trips[i] = append(trips[i], trip)
				}
			}(i, region.Beacon)
		}
		time.Sleep(50 * time.Millisecond)
	}
	pending.Wait()

	var measured []*pb.MeasuredRtt
	for i, region := range regions {
		if len(trips[i]) > 0 {
			measured = append(measured, &pb.MeasuredRtt{Region: path.Base(region.Name), P95: p95(trips[i])})
		}
	}
	if measured == nil {
		return nil, errors.New("no region's beacon answers; allow UDP, or leave out -max-rtt")
	}
	sort.Slice(measured, func(a, b int) bool { return measured[a].Region < measured[b].Region })
	return &pb.Latency{Origin: "here", MaxRtt: durationpb.New(maxRTT), Measured: measured}, nil
}

// probe returns one round trip to a beacon, or false if it does not answer.
func probe(beacon string) (time.Duration, bool) {
	conn, err := net.Dial("udp", beacon)
	if err != nil {
		return 0, false
	}
	defer conn.Close()
	nonce := string(randomBytes(16))
	sent := time.Now()
	conn.SetDeadline(sent.Add(2 * time.Second))
	_, err = conn.Write([]byte("ITprobe1" + nonce))
	for answer := make([]byte, 64); err == nil; {
		var size int
		if size, err = conn.Read(answer); string(answer[:size]) == "ITecho_1"+nonce {
			return time.Since(sent), true
		}
	}
	return 0, false
}

// p95 returns the 95th percentile by nearest rank, rounded up to milliseconds.
func p95(trips []time.Duration) *durationpb.Duration {
	sort.Slice(trips, func(a, b int) bool { return trips[a] < trips[b] })
	rank := (len(trips)*95 + 99) / 100
	return durationpb.New((trips[rank-1] + time.Millisecond - 1).Truncate(time.Millisecond))
}
