package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dapr/durabletask-go/workflow"
	dapr "github.com/dapr/go-sdk/client"
)

var attempts atomic.Int32

func input[T any](ctx interface{ GetInput(any) error }) (value T) {
	expect(ctx.GetInput(&value), "an input")
	return value
}

func await[T any](task workflow.Task) (value T) {
	expect(task.Await(&value), "a task")
	return value
}

func double(ctx workflow.ActivityContext) (any, error) {
	return 2 * input[int](ctx), nil
}

func flaky(workflow.ActivityContext) (any, error) {
	if attempt := attempts.Add(1); attempt >= 3 {
		return attempt, nil
	}
	return nil, errors.New("not yet")
}

func book(ctx workflow.ActivityContext) (any, error) {
	if what := input[string](ctx); what != "boat" {
		return what, nil
	}
	return nil, errors.New("sold out")
}

func cancelBooking(ctx workflow.ActivityContext) (any, error) {
	return "no " + input[string](ctx), nil
}

func chain(ctx *workflow.WorkflowContext) (any, error) {
	number := input[int](ctx)
	for range 3 {
		number = await[int](ctx.CallActivity(double, workflow.WithActivityInput(number)))
	}
	return number, nil
}

func fanOut(ctx *workflow.WorkflowContext) (any, error) {
	var tasks []workflow.Task
	for index := range input[int](ctx) {
		tasks = append(tasks, ctx.CallActivity(double, workflow.WithActivityInput(index+1)))
	}
	sum := 0
	for _, task := range tasks {
		sum += await[int](task)
	}
	return sum, nil
}

func timer(ctx *workflow.WorkflowContext) (any, error) {
	start := ctx.CurrentTimeUTC()
	delay := input[time.Duration](ctx)
	err := ctx.CreateTimer(delay).Await(nil)
	return ctx.CurrentTimeUTC().Sub(start) >= delay, err
}

func event(ctx *workflow.WorkflowContext) (any, error) {
	number := await[int](ctx.WaitForExternalEvent("number", time.Hour))
	return await[int](ctx.CallActivity(double, workflow.WithActivityInput(number))), nil
}

func parent(ctx *workflow.WorkflowContext) (any, error) {
	number := input[int](ctx)
	for range 2 {
		number = await[int](ctx.CallChildWorkflow(chain, workflow.WithChildWorkflowInput(number)))
	}
	return number, nil
}

func retry(ctx *workflow.WorkflowContext) (any, error) {
	policy := &workflow.RetryPolicy{MaxAttempts: input[int](ctx), InitialRetryInterval: 50 * time.Millisecond}
	return await[int](ctx.CallActivity(flaky, workflow.WithActivityRetryPolicy(policy))), nil
}

func compensation(ctx *workflow.WorkflowContext) (any, error) {
	first := await[string](ctx.CallActivity(book, workflow.WithActivityInput("pony")))
	err := ctx.CallActivity(book, workflow.WithActivityInput(input[string](ctx))).Await(nil)
	if err == nil || !strings.Contains(err.Error(), "sold out") {
		return nil, err
	}
	return await[string](ctx.CallActivity(cancelBooking, workflow.WithActivityInput(first))), nil
}

func loop(ctx *workflow.WorkflowContext) (any, error) {
	number := input[int](ctx)
	if number > 10 {
		return number, nil
	}
	ctx.ContinueAsNew(await[int](ctx.CallActivity(double, workflow.WithActivityInput(number))))
	return nil, nil
}

// A worker with its client. Prints the output of each workflow, and then goes on as a worker.
func workflows() {
	registry := workflow.NewRegistry()
	for _, activity := range []workflow.Activity{double, flaky, book, cancelBooking} {
		expect(registry.AddActivity(activity), "register an activity")
	}
	for _, code := range []workflow.Workflow{chain, fanOut, timer, event, parent, retry, compensation, loop} {
		expect(registry.AddWorkflow(code), "register a workflow")
	}
	ctx := context.Background()
	client, err := dapr.NewWorkflowClient()
	expect(err, "connect")
	expect(client.StartWorker(ctx, registry), "start the worker")

	start := func(instance, name string, input any) string {
		id, err := client.ScheduleWorkflow(ctx, name, workflow.WithInstanceID(instance), workflow.WithInput(input))
		expect(err, "start "+instance)
		return id
	}
	report := func(instance string) {
		state, err := client.WaitForWorkflowCompletion(ctx, instance)
		expect(err, "wait for "+instance)
		fmt.Println("output:", instance, state.Output.GetValue())
	}
	report(start("chain", "chain", 1))
	report(start("fan-out", "fanOut", 150))
	report(start("timer", "timer", time.Second))
	report(start("parent", "parent", 1))
	report(start("retry", "retry", 5))
	report(start("compensation", "compensation", "boat"))
	report(start("loop", "loop", 1))

	for _, instance := range []string{"event", "terminated", "after-stop", "after-kill"} {
		start(instance, "event", nil)
	}
	expect(client.SuspendWorkflow(ctx, "event", "lunch"), "suspend")
	expect(client.RaiseEvent(ctx, "event", "number", workflow.WithEventPayload(21)), "raise")
	expect(client.ResumeWorkflow(ctx, "event", "work"), "resume")
	report("event")
	expect(client.TerminateWorkflow(ctx, "terminated", workflow.WithOutput("enough")), "terminate")
	report("terminated")
	expect(client.PurgeWorkflowState(ctx, "terminated"), "purge")
	fmt.Println("the client is content")
	select {}
}
