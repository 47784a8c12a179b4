package main

import (
	"context"

	"github.com/dapr/durabletask-go/workflow"
	dapr "github.com/dapr/go-sdk/client"
)

// As the timeout of a wait for an event, it creates no timer.
const forever = -1

func returning(result string) workflow.Activity {
	return func(workflow.ActivityContext) (any, error) { return result, nil }
}

func callByName(ctx *workflow.WorkflowContext) (any, error) {
	var result string
	err := ctx.CallActivity(input[string](ctx)).Await(&result)
	return result, err
}

func order(ctx *workflow.WorkflowContext) (any, error) {
	if err := ctx.CallActivity("pay").Await(nil); err != nil {
		return nil, err
	}
	return orderWithoutPayment(ctx)
}

// The package reports non-determinism as the error of Await, so the workflow must return that.
func orderWithoutPayment(ctx *workflow.WorkflowContext) (any, error) {
	ctx.SetCustomStatus("waiting")
	sum := 0
	for _, name := range []string{"first", "second"} {
		var number int
		if err := ctx.WaitForExternalEvent(name, forever).Await(&number); err != nil {
			return nil, err
		}
		sum += number
	}
	return sum, nil
}

func parentOfMissing(ctx *workflow.WorkflowContext) (any, error) {
	err := ctx.CallChildWorkflow("Missing").Await(nil)
	ctx.SetCustomStatus("waiting")
	await[int](ctx.WaitForExternalEvent("first", forever))
	return nil, err
}

func refund(ctx *workflow.WorkflowContext) (any, error) {
	return await[int](ctx.WaitForExternalEvent("first", forever)), nil
}

// A worker in the version old, new or changed. `suites/sdk/workflows/deployments.rs` describes them.
func deployment(version string) {
	activities := map[string]workflow.Activity{"pay": returning("paid")}
	workflows := map[string]workflow.Workflow{"Call": callByName, "Order": order, "Parent": parentOfMissing}
	switch version {
	case "new":
		activities["sms"] = returning("sent")
		workflows["Refund"] = refund
	case "changed":
		workflows["Order"] = orderWithoutPayment
	}

	registry := workflow.NewRegistry()
	for name, activity := range activities {
		expect(registry.AddActivityN(name, activity), "register an activity")
	}
	for name, code := range workflows {
		expect(registry.AddWorkflowN(name, code), "register a workflow")
	}

	client, err := dapr.NewWorkflowClient()
	expect(err, "connect")
	expect(client.StartWorker(context.Background(), registry), "start the worker")
	select {}
}
