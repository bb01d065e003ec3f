// Command kwok runs the controller of kwok without the data race that can crash version 0.8.0 while it starts.
//
// kwok creates CEL environments on three goroutines: for its metrics, its first node and its first pod. The first
// environments write to global maps of the package easycel, which have no lock, and Go ends a process that uses a map
// during a write. This command creates one environment beforehand, so that the others only read those maps.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/pflag"
	"sigs.k8s.io/kwok/pkg/config"
	"sigs.k8s.io/kwok/pkg/kwok/cmd"
	"sigs.k8s.io/kwok/pkg/kwok/metrics"
	"sigs.k8s.io/kwok/pkg/log"
	"sigs.k8s.io/kwok/pkg/utils/signals"
)

func main() {
	if err := run(signals.SetupSignalContext()); err != nil {
		fmt.Fprintln(os.Stderr, "kwok:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if _, err := metrics.NewEnvironment(metrics.EnvironmentConfig{}); err != nil {
		return fmt.Errorf("create a CEL environment: %w", err)
	}

	// The configuration files are read before the other flags exist, because they provide their defaults.
	early := pflag.NewFlagSet("kwok", pflag.ContinueOnError)
	early.ParseErrorsAllowlist.UnknownFlags = true
	early.Usage = func() {}
	ctx, _ = log.InitFlags(ctx, early)
	ctx, err := config.InitFlags(ctx, early)
	if err != nil {
		return fmt.Errorf("read the configuration: %w", err)
	}

	controller := cmd.NewCommand(ctx)
	controller.PersistentFlags().AddFlagSet(early)
	return controller.ExecuteContext(ctx)
}
