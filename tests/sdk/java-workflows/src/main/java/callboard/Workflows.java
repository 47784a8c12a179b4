package callboard;

import io.dapr.durabletask.TaskFailedException;
import io.dapr.workflows.Workflow;
import io.dapr.workflows.WorkflowActivity;
import io.dapr.workflows.WorkflowContext;
import io.dapr.workflows.WorkflowStub;
import io.dapr.workflows.WorkflowTaskOptions;
import io.dapr.workflows.WorkflowTaskRetryPolicy;
import io.dapr.workflows.client.DaprWorkflowClient;
import io.dapr.workflows.runtime.WorkflowRuntimeBuilder;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;

/** A worker with its client. Prints the output of each workflow, and then goes on as a worker. */
public class Workflows {
  private static final DaprWorkflowClient CLIENT = new DaprWorkflowClient();
  private static final AtomicInteger ATTEMPTS = new AtomicInteger();

  private static final WorkflowActivity DOUBLE = ctx -> 2 * ctx.getInput(Integer.class);
  private static final WorkflowActivity CANCEL = ctx -> "no " + ctx.getInput(String.class);
  private static final WorkflowActivity FLAKY = ctx -> {
    require(ATTEMPTS.incrementAndGet() >= 3, "not yet");
    return ATTEMPTS.get();
  };
  private static final WorkflowActivity BOOK = ctx -> {
    require(!ctx.getInput(String.class).equals("boat"), "sold out");
    return ctx.getInput(String.class);
  };

  public static class Chain implements Workflow {
    public WorkflowStub create() {
      return ctx -> ctx.complete(doubled(ctx, doubled(ctx, doubled(ctx, ctx.getInput(Integer.class)))));
    }
  }

  public static class FanOut implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        var numbers = IntStream.rangeClosed(1, ctx.getInput(Integer.class));
        var tasks = numbers.mapToObj(number -> ctx.callActivity("double", number, Integer.class)).toList();
        ctx.complete(ctx.allOf(tasks).await().stream().reduce(0, Integer::sum));
      };
    }
  }

  public static class Timer implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        Duration delay = Duration.ofSeconds(ctx.getInput(Integer.class));
        Instant due = ctx.getCurrentInstant().plus(delay);
        ctx.createTimer(delay).await();
        ctx.complete(!ctx.getCurrentInstant().isBefore(due));
      };
    }
  }

  public static class Event implements Workflow {
    public WorkflowStub create() {
      return ctx -> ctx.complete(doubled(ctx, ctx.waitForExternalEvent("number", Duration.ofHours(1), Integer.class).await()));
    }
  }

  public static class Parent implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        String child = Chain.class.getCanonicalName();
        int first = ctx.callChildWorkflow(child, ctx.getInput(Integer.class), Integer.class).await();
        ctx.complete(ctx.callChildWorkflow(child, first, Integer.class).await());
      };
    }
  }

  public static class Retry implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        var policy = WorkflowTaskRetryPolicy.newBuilder()
            .setMaxNumberOfAttempts(ctx.getInput(Integer.class))
            .setFirstRetryInterval(Duration.ofMillis(50))
            .build();
        ctx.complete(ctx.callActivity("flaky", null, new WorkflowTaskOptions(policy), Integer.class).await());
      };
    }
  }

  public static class Compensation implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        String first = ctx.callActivity("book", "pony", String.class).await();
        try {
          ctx.complete(ctx.callActivity("book", ctx.getInput(String.class), String.class).await());
        } catch (TaskFailedException error) {
          require(error.getMessage().contains("sold out"), error.getMessage());
          ctx.complete(ctx.callActivity("cancel", first, String.class).await());
        }
      };
    }
  }

  public static class Loop implements Workflow {
    public WorkflowStub create() {
      return ctx -> {
        int number = ctx.getInput(Integer.class);
        if (number > 10) {
          ctx.complete(number);
        } else {
          ctx.continueAsNew(doubled(ctx, number));
        }
      };
    }
  }

  public static void main(String[] args) throws Exception {
    var builder = new WorkflowRuntimeBuilder()
        .registerActivity("double", DOUBLE)
        .registerActivity("flaky", FLAKY)
        .registerActivity("book", BOOK)
        .registerActivity("cancel", CANCEL);
    List.of(new Chain(), new FanOut(), new Timer(), new Event(), new Parent(), new Retry(), new Compensation(), new Loop())
        .forEach(builder::registerWorkflow);
    builder.build().start(false);

    report(CLIENT.scheduleNewWorkflow(Chain.class, 1, "chain"));
    report(CLIENT.scheduleNewWorkflow(FanOut.class, 150, "fan-out"));
    report(CLIENT.scheduleNewWorkflow(Timer.class, 1, "timer"));
    report(CLIENT.scheduleNewWorkflow(Parent.class, 1, "parent"));
    report(CLIENT.scheduleNewWorkflow(Retry.class, 5, "retry"));
    report(CLIENT.scheduleNewWorkflow(Compensation.class, "boat", "compensation"));
    report(CLIENT.scheduleNewWorkflow(Loop.class, 1, "loop"));

    for (String instance : List.of("event", "terminated", "after-stop", "after-kill")) {
      CLIENT.scheduleNewWorkflow(Event.class, null, instance);
    }
    CLIENT.suspendWorkflow("event", "lunch");
    CLIENT.raiseEvent("event", "number", 21);
    CLIENT.resumeWorkflow("event", "work");
    report("event");
    CLIENT.terminateWorkflow("terminated", "enough");
    report("terminated");
    require(CLIENT.purgeInstance("terminated"), "nothing was purged");
    System.out.println("the client is content");
  }

  private static void report(String instance) throws TimeoutException {
    var state = CLIENT.waitForInstanceCompletion(instance, Duration.ofMinutes(2), true);
    System.out.println("output: " + instance + " " + state.getSerializedOutput());
  }

  private static int doubled(WorkflowContext ctx, int number) {
    return ctx.callActivity("double", number, Integer.class).await();
  }

  private static void require(boolean condition, String otherwise) {
    if (!condition) {
      throw new IllegalStateException(otherwise);
    }
  }
}
