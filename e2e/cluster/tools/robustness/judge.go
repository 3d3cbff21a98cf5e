package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

const linearizationTimeout = 2 * time.Minute

var errViolation = errors.New("violation")

// judge returns nil only if each of etcd's validations has run and passed.
func judge(logger *zap.Logger, history *history, walsFolder, reportFolder string) error {
	// The history is saved first, because the validation panics at some violations.
	unique := workload.ExpectUniqueRevision()
	saved, err := report.NewTestReport(logger, reportFolder, nil, &report.TrafficDetail{ExpectUniqueRevision: unique})
	if err != nil {
		return err
	}
	saved.SetClientReports(history.clients)
	if err := saved.SaveEtcdData(); err != nil {
		return err
	}
	persisted, err := persistedRequests(logger, walsFolder, reportFolder)
	if err != nil {
		return fmt.Errorf("the WALs: %w", err)
	}

	config := validate.Config{ExpectRevisionUnique: unique}
	result := validate.ValidateAndReturnVisualize(logger, config, history.clients, persisted, linearizationTimeout)
	if found := result.Linearization; found.Status == validate.Failure {
		err = porcupine.VisualizePath(found.Model, found.Info, filepath.Join(reportFolder, "history.html"))
	}
	return errors.Join(verdict(result), err)
}

// verdict is stricter than the result's own Error, for which a skipped validation has passed.
func verdict(result validate.RobustnessResult) error {
	if err := result.Assumptions.Error(); err != nil {
		return fmt.Errorf("assumptions: %w", err)
	}
	for _, validation := range []struct {
		name string
		validate.Result
	}{
		{"linearizability", result.Linearization.Result},
		{"watches", result.Watch},
		{"serializable reads", result.Serializable},
	} {
		switch validation.Status {
		case validate.Success:
		case validate.Failure:
			return fmt.Errorf("%w: %s: %s", errViolation, validation.name, validation.Message)
		case validate.Unknown:
			return fmt.Errorf("%s: skipped", validation.name)
		default:
			return fmt.Errorf("%s: %s", validation.name, validation.Status)
		}
	}
	return nil
}

// counts says how much there was to judge. Apart from failedWrites, only successes count.
type counts struct {
	operations, duringProcedure              int
	writes, leaseRequests, serializableReads int
	watchEvents, failedWrites                int
}

func count(history *history) (c counts) {
	for _, client := range history.clients {
		c.watchEvents += client.WatchEventCount()
		for _, operation := range client.KeyValue {
			request := operation.Input.(model.EtcdRequest)
			if operation.Output.(model.MaybeEtcdResponse).Error != "" {
				if !request.IsRead() {
					c.failedWrites++
				}
				continue
			}
			c.operations++
			if operation.Call >= int64(history.procedureBegin) && operation.Return <= int64(history.procedureEnd) {
				c.duringProcedure++
			}
			switch {
			case request.Type == model.LeaseGrant || request.Type == model.LeaseRevoke:
				c.leaseRequests++
			case request.Type == model.Range && request.Range.Revision != 0:
				c.serializableReads++
			case !request.IsRead():
				c.writes++
			}
		}
	}
	return c
}

// checkEnough refuses a history that may be valid only because so little has succeeded.
func (c counts) checkEnough() error {
	if c.duringProcedure < 20 || c.writes < 100 || c.leaseRequests < 5 || c.serializableReads < 20 || c.watchEvents < 200 {
		return fmt.Errorf("too few successes: %v", c)
	}
	return nil
}

func (c counts) String() string {
	return fmt.Sprintf(
		"%d operations (%d during the procedure; %d writes, %d lease requests, %d serializable reads), "+
			"%d watch events, %d failed writes",
		c.operations, c.duringProcedure, c.writes, c.leaseRequests, c.serializableReads, c.watchEvents, c.failedWrites,
	)
}
