// `httpClient` and `Request`. A call begins at once. Its step or a later one may wait for it.
(function (host, shared, part) {
  // The time limit of the script ends a longer wait.
  const LONGEST = 3600000;
  // The calls without an answer, by their numbers.
  const open = (shared.calls ??= new Map());
  // The calls whose callbacks have not run.
  const due = (shared.due ??= new Set());

  // Takes the next answer, if one comes within these milliseconds.
  function receive(time) {
    const next = host('wait', time);
    if (next === null) return false;
    const [number, answer] = JSON.parse(next);
    // An earlier step may have begun a call and dropped it.
    const call = open.get(number) ?? {};
    open.delete(number);
    call.isComplete = true;
    if (answer.error === undefined) call.response = part('messages').ofAnswer(answer);
    else call.error = answer.error;
    return true;
  }

  function wait(call, time) {
    const until = Date.now() + time;
    while (!call.isComplete && receive(Math.max(0, until - Date.now())));
    return call;
  }

  // A step ends when all its callbacks have run, in the order of the answers.
  shared.runCallbacks ??= () => {
    while (due.size > 0) {
      const call = [...due].find((one) => one.isComplete);
      if (call) {
        due.delete(call);
        call.callback(call.response, call.error);
      } else if (!receive(LONGEST)) {
        throw new Error('a call has not ended');
      }
    }
  };

  function Request(url, method, headers, body) {
    Object.assign(this, { url, method: method ?? 'GET', headers: headers ?? {}, body });
  }

  function send(request, callback) {
    if (typeof request === 'string' || request instanceof String) request = new Request(request);
    const headers = Object.entries(request.headers ?? {}).flatMap(
      ([name, values]) => part('messages').textsOf(values).map((value) => [name, value]));
    const body = part('messages').textOf(request.body ?? request.content ?? '');
    const method = String(request.method ?? 'GET').toUpperCase();
    const call = { callback, isComplete: false };
    open.set(host('send', JSON.stringify({ url: String(request.url), method, headers, body: body || null })), call);
    if (typeof callback === 'function') due.add(call);
    return {
      waitForComplete(time) { wait(call, time > 0 ? Math.min(time, LONGEST) : LONGEST); },
      isComplete: () => wait(call, 0).isComplete,
      isSuccess: () => wait(call, 0).response !== undefined,
      isError: () => wait(call, 0).error !== undefined,
      getResponse: () => wait(call, 0).response,
      getError: () => wait(call, 0).error,
    };
  }

  return { Request, httpClient: { send, get: (url, callback) => send(new Request(url), callback) } };
})
