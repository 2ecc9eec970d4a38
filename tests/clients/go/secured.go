package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// The settings that tests/clients/secured.rs writes: paths of PEM files, and SASL credentials.
type settings struct {
	Authority, Certificate, Key, Mechanism, User, Password, Token string
}

func (s settings) options(bootstrap string) []kgo.Opt {
	options := []kgo.Opt{kgo.SeedBrokers(bootstrap)}
	if s.Authority != "" {
		pem, err := os.ReadFile(s.Authority)
		check(err)
		config := &tls.Config{RootCAs: x509.NewCertPool()}
		config.RootCAs.AppendCertsFromPEM(pem)
		if s.Certificate != "" {
			certificate, err := tls.LoadX509KeyPair(s.Certificate, s.Key)
			check(err)
			config.Certificates = []tls.Certificate{certificate}
		}
		options = append(options, kgo.DialTLSConfig(config))
	}
	login := scram.Auth{User: s.User, Pass: s.Password}
	switch s.Mechanism {
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: s.User, Pass: s.Password}.AsMechanism()))
	case "SCRAM-SHA-256":
		options = append(options, kgo.SASL(login.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(login.AsSha512Mechanism()))
	case "OAUTHBEARER":
		options = append(options, kgo.SASL(oauth.Auth{Token: s.Token}.AsMechanism()))
	}
	return options
}

// Writes a record and reads one, as a client with these settings.
func secured(bootstrap, topic, path string) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	text, err := os.ReadFile(path)
	check(err)
	var s settings
	check(json.Unmarshal(text, &s))
	options := append(s.options(bootstrap), kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	client, err := kgo.NewClient(options...)
	check(err)
	defer client.Close()
	// Ping first, because a produce would retry until its timeout and hide the cause of a failure.
	check(client.Ping(ctx))
	check(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("franz-go")}).FirstErr())
	fetches := client.PollFetches(ctx)
	for _, failed := range fetches.Errors() {
		check(failed.Err)
	}
	fmt.Println("read", string(fetches.Records()[0].Value))
}
