package callboard;

import io.dapr.durabletask.TaskFailedException;
import io.dapr.workflows.Workflow;
import io.dapr.workflows.WorkflowActivity;
import io.dapr.workflows.WorkflowContext;
import io.dapr.workflows.WorkflowStub;
import io.dapr.workflows.runtime.WorkflowRuntimeBuilder;
import java.util.List;

/** A worker in the version old, new or changed. `suites/sdk/workflows/deployments.rs` describes them. */
public class Deployment {
  private static final WorkflowActivity PAY = ctx -> "paid";
  private static final WorkflowActivity SMS = ctx -> "sent";

  private static String version;

  public static class Call implements Workflow {
    public WorkflowStub create() {
      return ctx -> ctx.complete(ctx.callActivity(ctx.getInput(String.class), String.class).await());
    }
  }

  public static class Order implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        if (version.equals("changed")) {
          // The package ignores non-determinism that it finds while the code awaits a task.
          return;
        }

        ctx.callActivity("pay", String.class).await();
        ctx.setCustomStatus("waiting");
        ctx.complete(event(ctx, "first") + event(ctx, "second"));
      };
    }
  }

  public static class Parent implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        try {
          ctx.callChildWorkflow("Missing", null, String.class).await();
        } catch (TaskFailedException error) {
          ctx.setCustomStatus("waiting");
          event(ctx, "first");
          throw error;
        }
      };
    }
  }

  public static class Refund implements Workflow {
    public WorkflowStub create() {
      return ctx -> ctx.complete(event(ctx, "first"));
    }
  }

  public static void main(String[] args) {
    version = args[0];
    var builder = new WorkflowRuntimeBuilder().registerActivity("pay", PAY);
    List.of(new Call(), new Order(), new Parent()).forEach(builder::registerWorkflow);
    if (version.equals("new")) {
      builder.registerActivity("sms", SMS).registerWorkflow(new Refund());
    }
    builder.build().start(true);
  }

  private static int event(WorkflowContext ctx, String name) {
    return ctx.waitForExternalEvent(name, Integer.class).await();
  }
}
