// The global variables of a step. Every step compiles this file, so the larger objects are in files of their own.
// `host` is the function of bridge.rs. `shared` belongs to all steps of the request.
(function (host, shared) {
  const LIST = /\.(headers|queryparams|formparams)\.names$|\.(header|queryparam|formparam)\..+\.values$/;
  const parts = {};
  const part = (name) => (parts[name] ??= host(name)(host, shared, part));
  const hide = (object, name, value) =>
    Object.defineProperty(object, name, { value, writable: true, configurable: true });
  const writeJson = () => shared.writeJson?.();
  // The objects in variables, each with the text that other policies see.
  const objects = (shared.objects ??= new Map());
  const response = () => part('messages').ofFlow(host('flow') === 'ERROR' ? 'message' : 'response');
  const request = () => part('messages').ofFlow('request');

  const context = {
    getVariable(name) {
      name = String(name);
      if (name.includes('.content')) writeJson();
      const value = host('get', name);
      if (value !== null && typeof value === 'object') return part('messages').ofFlow(name);
      if (objects.get(name)?.text === value) return objects.get(name).value;
      return value !== null && LIST.test(name) ? part('messages').javaList(value) : value;
    },
    setVariable(name, value) {
      name = String(name);
      if (name.endsWith('.content')) writeJson();
      objects.delete(name);
      if (value instanceof String || typeof value === 'bigint') value = String(value);
      if (value instanceof Number || value instanceof Boolean) value = value.valueOf();
      if (Object(value) === value) {
        const text = part('messages').textOf(value);
        objects.set(name, { value, text });
        shared.isUsed = true;
        value = text;
      }
      host('set', name, value);
      return true;
    },
    removeVariable(name) { context.setVariable(name, null); },
    get flow() { return host('flow'); },
    get session() { shared.isUsed = true; return (shared.session ??= {}); },
    get proxyRequest() { return request(); },
    get targetRequest() { return request(); },
    get proxyResponse() { return response(); },
    get targetResponse() { return response(); },
  };

  // A script may use each of these names for something of its own.
  const lazy = (name, get) =>
    Object.defineProperty(globalThis, name, { get, set: (value) => hide(globalThis, name, value), configurable: true });
  lazy('request', request);
  lazy('response', response);
  lazy('httpClient', () => part('calls').httpClient);
  lazy('Request', () => part('calls').Request);
  lazy('crypto', () => part('crypto'));
  const properties = {};
  const print = (...values) => { host('print', values.map(String).join(' ')); };
  Object.assign(globalThis, { context, properties, print });

  // The vendor's engine, Rhino, has these methods of strings.
  hide(String.prototype, 'equals', function (other) { return String(this) === String(other); });
  hide(String.prototype, 'equalsIgnoreCase', function (other) {
    return String(this).toLowerCase() === String(other).toLowerCase();
  });

  // Adds `RegExp.$1` to `RegExp.$9`. This slows down all regular expressions.
  function rememberMatches() {
    const exec = RegExp.prototype.exec;
    hide(RegExp.prototype, 'exec', function (text) {
      const match = exec.call(this, text);
      for (let group = 1; match && group < 10; group++) hide(RegExp, '$' + group, match[group] ?? '');
      return match;
    });
  }

  return { properties, rememberMatches, writeJson, runCallbacks: () => shared.runCallbacks?.() };
})
