package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
)

const (
	// The traffic makes so many revisions before the procedure, and again after it.
	marginRevisions = 100
	// Behind a Service, only a new connection reaches a member that has just joined or restarted.
	reconnectPeriod = 4 * time.Second
	// The time between the requests of a volley, which is far less than a request takes.
	volleySpacing = 100 * time.Microsecond
	// The limit for each wait but that for the procedure.
	waitTimeout = 2 * time.Minute
	keyPrefix   = "key"
)

var workload = traffic.EtcdPutDeleteLease

func init() {
	// etcd's limits suit an idle machine. Each write that times out makes the history say less, and the search longer.
	traffic.RequestTimeout = 3 * time.Second
	traffic.WatchTimeout = 2 * time.Second
}

type history struct {
	clients []report.ClientReport
	// By the clock of the operations.
	procedureBegin, procedureEnd time.Duration
}

type recorder struct {
	logger    *zap.Logger
	endpoints []string
	clients   *client.ClientSet
	shared    traffic.RunTrafficLoopParam
}

// record sends traffic before, during and after a procedure, which returns the URLs of the remaining members.
func record(logger *zap.Logger, endpoints []string, pause time.Duration, procedure func() ([]string, error)) (*history, error) {
	r := newRecorder(logger, endpoints, pause)
	if revision, err := r.readUntil(endpoints, 1); err != nil {
		return nil, err
	} else if revision != 1 {
		return nil, fmt.Errorf("etcd's model begins with an empty database, but this has revision %d", revision)
	}
	finishWatch := r.startFullWatch(endpoints)
	stopTraffic := r.startTraffic()
	if err := r.waitForMargin(); err != nil {
		return nil, fmt.Errorf("before the procedure: %w", err)
	}

	begin := time.Since(r.clients.BaseTime())
	members, err := procedure()
	if err != nil {
		return nil, err
	}
	end := time.Since(r.clients.BaseTime())

	if err := errors.Join(r.waitForMargin(), stopTraffic()); err != nil {
		return nil, fmt.Errorf("after the procedure: %w", err)
	}
	revision, err := r.writeLast()
	if err != nil {
		return nil, fmt.Errorf("the last write: %w", err)
	}
	if err := errors.Join(finishWatch(revision), r.readMembers(members, revision)); err != nil {
		return nil, err
	}
	return &history{clients: r.clients.Reports(), procedureBegin: begin, procedureEnd: end}, nil
}

func newRecorder(logger *zap.Logger, endpoints []string, pause time.Duration) *recorder {
	ids := identity.NewIDProvider()
	return &recorder{
		logger:    logger,
		endpoints: endpoints,
		clients:   client.NewSet(ids, time.Now()),
		shared: traffic.RunTrafficLoopParam{
			QPSLimiter:                         rate.NewLimiter(rate.Every(volleySpacing), int(pause/volleySpacing)),
			IDs:                                ids,
			LeaseIDStorage:                     identity.NewLeaseIDStorage(),
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(3),
			KeyStore:                           traffic.NewKeyStore(10, keyPrefix),
		},
	}
}

// startTraffic starts clients that keep their connections and leases, and others that come and go.
func (r *recorder) startTraffic() (stop func() error) {
	running, cancel := context.WithCancel(context.Background())
	go formVolleys(running, r.shared.QPSLimiter)
	var group errgroup.Group
	group.Go(func() error { return r.runClients(running.Done()) })
	group.Go(func() (err error) {
		for err == nil && running.Err() == nil {
			period, cancel := context.WithTimeout(running, reconnectPeriod)
			err = r.runClients(period.Done())
			cancel()
		}
		return err
	})
	return func() error {
		cancel()
		return group.Wait()
	}
}

// formVolleys takes all tokens again and again, so that the clients queue up and then send at once. Evenly spaced
// requests at so low a rate would hardly ever be concurrent.
func formVolleys(ctx context.Context, limiter *rate.Limiter) {
	for limiter.WaitN(ctx, limiter.Burst()) == nil {
	}
}

// runClients runs three clients that read and write, and one that opens short watches at past and future revisions.
func (r *recorder) runClients(finish <-chan struct{}) error {
	// Never cancelled, so that requests under way get their answers.
	ctx := context.Background()
	requests := r.shared
	requests.Finish = finish
	watches := traffic.RunWatchLoopParam{
		Config:     traffic.Watch{ClusterClientCount: 1, RevisionOffsetRange: traffic.Range{Min: -50, Max: 10}},
		QPSLimiter: requests.QPSLimiter,
		KeyStore:   requests.KeyStore,
		Finish:     finish,
		Logger:     r.logger,
	}
	profile := traffic.KeyValue{ClusterClientCount: 3}
	var group sync.WaitGroup
	defer group.Wait()
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, &group, &profile, r.endpoints, r.clients, workload, requests),
		traffic.SimulateWatchTraffic(ctx, &group, &watches.Config, r.endpoints, r.clients, workload, watches),
	)
}

// startFullWatch watches all keys at each endpoint, from the oldest revision up to the one that finish gets.
func (r *recorder) startFullWatch(endpoints []string) (finish func(revision int64) error) {
	last, result := make(chan int64, 1), make(chan error, 1)
	go func() {
		// It takes a cancelled context for a broken watch, and would try again forever.
		result <- client.CollectClusterWatchEvents(context.Background(), client.CollectClusterWatchEventsParam{
			Lg:              r.logger,
			Endpoints:       endpoints,
			MaxRevisionChan: last,
			ClientSet:       r.clients,
		})
	}()
	return func(revision int64) error {
		last <- revision
		select {
		case err := <-result:
			return err
		case <-time.After(waitTimeout):
			return fmt.Errorf("a watch at %v hasn't reached revision %d", endpoints, revision)
		}
	}
}

func (r *recorder) waitForMargin() error {
	revision, err := r.readUntil(r.endpoints, 1)
	if err == nil {
		_, err = r.readUntil(r.endpoints, revision+marginRevisions)
	}
	return err
}

// readMembers adds the keys and events of each member to the history, since the traffic may have missed one.
func (r *recorder) readMembers(members []string, revision int64) error {
	for _, member := range members {
		if _, err := r.readUntil([]string{member}, revision); err != nil {
			return err
		}
	}
	return r.startFullWatch(members)(revision)
}

// readUntil lists the keys until the answer has at least this revision, and returns that of the answer.
func (r *recorder) readUntil(endpoints []string, least int64) (revision int64, err error) {
	err = r.retry(endpoints, func(ctx context.Context, c *client.RecordingClient) error {
		response, err := c.Get(ctx, keyPrefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		if revision = response.Header.Revision; revision < least {
			return fmt.Errorf("the revision is %d, not yet %d", revision, least)
		}
		return nil
	})
	return revision, err
}

// writeLast ends the history with an acknowledged write. The validation needs one to bound those without an answer.
func (r *recorder) writeLast() (revision int64, err error) {
	err = r.retry(r.endpoints, func(ctx context.Context, c *client.RecordingClient) error {
		response, err := c.Put(ctx, "last", fmt.Sprint(r.shared.IDs.NewRequestID()))
		if err == nil {
			revision = response.Header.Revision
		}
		return err
	})
	return revision, err
}

// retry repeats a request until it succeeds. Each attempt is a part of the history.
func (r *recorder) retry(endpoints []string, request func(context.Context, *client.RecordingClient) error) error {
	c, err := r.clients.NewClient(endpoints)
	if err != nil {
		return err
	}
	defer c.Close()
	for begin := time.Now(); time.Since(begin) < waitTimeout; time.Sleep(500 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), traffic.RequestTimeout)
		err = request(ctx, c)
		cancel()
		if err == nil {
			return nil
		}
	}
	return fmt.Errorf("at %v, after %v: %w", endpoints, waitTimeout, err)
}
