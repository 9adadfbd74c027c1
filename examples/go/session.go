package main

// The comment on CredentialService in proto/ describes the steps in this file.

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "intertie.example/api/federation/v1"
)

const maxOutage = 10 * time.Minute

// A session has a certificate and a connection to the federation, and replaces both when needed.
type session struct {
	secret    string
	pin       string
	joinPorts []string
	failures  int // selects the next of several addresses

	trustDomain string
	parent      string // projects/{project}
	certificate tls.Certificate
	renewAt     time.Time
	federation  *grpc.ClientConn
}

func newSession(secret string) (*session, error) {
	secret = strings.TrimSpace(secret)
	token, addresses, _ := strings.Cut(secret, "@")
	parts := strings.Split(token, ".")
	if len(parts) != 4 || addresses == "" {
		return nil, errors.New("set INTERTIE_CREDENTIAL to the whole secret of a service account")
	}
	return &session{secret: secret, pin: parts[3], joinPorts: strings.Split(addresses, ",")}, nil
}

// retry calls step with a valid certificate, and repeats it while a server is unavailable.
// A step must be safe to repeat.
func (s *session) retry(step func(context.Context) error) error {
	var firstFailure time.Time
	for {
		started := time.Now()
		err := s.attempt(step)
		if status.Code(err) != codes.Unavailable && errorInfo(err).GetReason() != "RATE_LIMITED" {
			return err
		}
		// A long call, such as a watch, has worked until now, so this is a new outage.
		if firstFailure.IsZero() || time.Since(started) > time.Minute {
			firstFailure = time.Now()
			log.Printf("retrying: %s", status.Convert(err).Message())
		}
		if time.Since(firstFailure) > maxOutage {
			return err
		}
		s.failures++
		s.renewAt = time.Time{} // The cause may be that the certificate has expired.
		time.Sleep(2 * time.Second)
	}
}

func (s *session) attempt(step func(context.Context) error) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if time.Now().After(s.renewAt) {
		if err := s.connect(ctx); err != nil {
			return err
		}
	}
	return step(ctx)
}

// connect gets a new certificate at a join port, and dials the federation with it.
func (s *session) connect(ctx context.Context) error {
	joinPort := s.joinPorts[s.failures%len(s.joinPorts)]
	root, err := fetchRoot(joinPort, s.pin)
	if err != nil {
		return err
	}
	s.trustDomain = root.URIs[0].Host
	serverName := "federation." + s.trustDomain
	join, err := dial(joinPort, serverName, []*x509.Certificate{root})
	if err != nil {
		return err
	}
	defer join.Close()

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return err
	}
	issued, err := pb.NewCredentialServiceClient(join).Refresh(ctx, &pb.RefreshRequest{
		Secret: s.secret,
		CsrPem: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: csr}),
	})
	if err != nil {
		return err
	}
	subject := strings.Split(issued.Subject, "/") // spiffe://DOMAIN/project/PROJECT/NAME
	if len(subject) != 6 || subject[3] != "project" {
		return fmt.Errorf("%s cannot submit tasks; use the secret of a project's account", issued.Subject)
	}
	s.parent = "projects/" + subject[4]
	s.certificate = tls.Certificate{PrivateKey: key}
	for _, cert := range parsePEM(append(issued.Credentials.CertPem, issued.Credentials.ChainPem...)) {
		s.certificate.Certificate = append(s.certificate.Certificate, cert.Raw)
	}

	if s.federation != nil {
		s.federation.Close()
	}
	endpoints := issued.Federation.Endpoints
	endpoint := endpoints[s.failures/len(s.joinPorts)%len(endpoints)]
	s.federation, err = dial(endpoint, serverName, parsePEM(issued.Credentials.TrustPem), s.certificate)
	s.renewAt = time.Now().Add(time.Until(issued.Credentials.ExpireTime.AsTime()) / 2)
	log.Printf("got a certificate for %s", issued.Subject)
	return err
}

// fetchRoot returns the root with the given pin from a server's certificate chain.
func fetchRoot(address, pin string) (*x509.Certificate, error) {
	// Nothing is sent on this connection. All later ones are verified against the root.
	config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 20 * time.Second}, "tcp", address, config)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	defer conn.Close()
	for _, cert := range conn.ConnectionState().PeerCertificates {
		hasPin := fmt.Sprintf("%x", sha256.Sum256(cert.RawSubjectPublicKeyInfo)) == pin
		if hasPin && cert.CheckSignatureFrom(cert) == nil && len(cert.URIs) == 1 {
			return cert, nil
		}
	}
	return nil, fmt.Errorf("%s is not trusted: its root does not match the secret", address)
}

// atGateway calls step with a connection to a region's gateway, and a context with a capability.
func (s *session) atGateway(ctx context.Context, region, scope, name string, step serverStep) error {
	request := &pb.IssueCapabilityRequest{Region: region, Scope: scope, Name: name}
	access, err := pb.NewTaskServiceClient(s.federation).IssueCapability(ctx, request)
	if err != nil {
		return err
	}
	anchors := parsePEM([]byte(access.Gateway.TrustPem))
	conn, err := dial(access.Gateway.Address, "scheduler."+region+"."+s.trustDomain, anchors, s.certificate)
	if err != nil {
		return err
	}
	defer conn.Close()
	// Stop before the capability expires. The caller's retry gets a new one, and resumes.
	ctx, cancel := context.WithTimeout(ctx, time.Duration(access.TtlMs)*time.Millisecond*9/10)
	defer cancel()
	err = step(metadata.AppendToOutgoingContext(ctx, "intertie-capability-bin", string(access.Capability)), conn)
	if err != nil && ctx.Err() != nil {
		return status.Error(codes.Unavailable, "the capability expires")
	}
	return err
}

// A serverStep makes calls that the federation and a gateway answer alike.
type serverStep func(context.Context, *grpc.ClientConn) error

func dial(address, serverName string, anchors []*x509.Certificate, own ...tls.Certificate) (*grpc.ClientConn, error) {
	config := &tls.Config{ServerName: serverName, RootCAs: x509.NewCertPool(), Certificates: own}
	for _, anchor := range anchors {
		config.RootCAs.AddCert(anchor)
	}
	return grpc.Dial(address,
		grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Minute}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
}

func parsePEM(data []byte) (certs []*x509.Certificate) {
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			certs = append(certs, cert)
		}
	}
	return certs
}
