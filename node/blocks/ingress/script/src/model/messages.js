// Requests and responses. They keep nothing themselves: a store reads and writes their parts.
// A store has `get(part)`, `set(part, value)`, `fields(family)` and `setField(family, name, values)`.
(function (host, shared) {
  const define = (object, properties) => {
    for (const [name, property] of Object.entries(Object.getOwnPropertyDescriptors(properties))) {
      Object.defineProperty(object, name, { ...property, enumerable: false });
    }
    return object;
  };

  // A script changes a body by changing what `asJSON` has returned. So each such value is written back if it differs.
  const parsed = (shared.parsed ??= new Map());
  shared.writeJson ??= () => {
    for (const [store, entry] of parsed) {
      const text = JSON.stringify(entry.value);
      if (text === entry.text) continue;
      entry.text = entry.source = text;
      store.set('content', text);
    }
  };

  function json(store) {
    const source = store.get('content') ?? '';
    if (parsed.get(store)?.source !== source) {
      const value = source.trim() === '' ? {} : JSON.parse(source);
      parsed.set(store, { value, source, text: JSON.stringify(value) });
    }
    return parsed.get(store).value;
  }

  function setContent(store, value) {
    parsed.delete(store);
    store.set('content', value === null || value === undefined ? '' : textOf(value));
  }

  function content(store) {
    shared.writeJson();
    return define(new String(store.get('content') ?? ''), {
      get asJSON() { return json(store); },
      set asJSON(value) { setContent(store, JSON.stringify(value)); },
      get asForm() { return fields(store, 'form'); },
      get asXML() { throw new Error('asXML is E4X, which scripts cannot use here'); },
    });
  }

  // What a header or a parameter gets for a value. A list of simple values gives several, and other data is JSON.
  function textsOf(value) {
    const all = [value ?? []].flat();
    return all.some((one) => textOf(one) !== String(one)) ? [textOf(value)] : all.map(String);
  }

  // The values of one name. It works as a string, and has each value under its index. `write` takes the changed ones.
  function values(family, all, write) {
    const isHeader = family === 'headers';
    const lines = all.map((line) => (isHeader ? line.split(',') : [line]));
    const texts = () => lines.map((line) => line.join(','));
    const list = () => lines.flat().map((value) => (isHeader ? value.trim() : value));
    const toString = () => (isHeader ? texts().join(', ') : lines[0][0]);
    // Scripts use both `length()` and `length`.
    const length = () => lines.flat().length;
    length.valueOf = length.toString = length;
    const methods = { length, toString, valueOf: toString, toJSON: toString };
    return new Proxy(define(Object.assign(Object.create(String.prototype), list()), methods), {
      set(shown, key, value) {
        if (!/^\d+$/.test(String(key))) return Reflect.set(shown, key, value);
        let at = Number(key);
        let line = 0;
        while (line < lines.length && at >= lines[line].length) at -= lines[line++].length;
        if (line < lines.length) lines[line][at] = textOf(value);
        else lines.push([textOf(value)]);
        Object.assign(shown, list());
        return write(texts());
      },
    });
  }

  function fields(store, family) {
    const named = (name) => {
      if (typeof name !== 'string') return [];
      const wanted = family === 'headers' ? name.toLowerCase() : name;
      return store.fields(family).filter(([known]) => known === wanted).map(([, value]) => value);
    };
    const find = (name) => {
      const all = named(name);
      return all.length > 0 ? values(family, all, (changed) => set(name, changed)) : undefined;
    };
    const set = (name, value) => {
      store.setField(family, String(name), textsOf(value));
      return true;
    };
    return new Proxy({}, {
      get: (plain, name) => find(name) ?? plain[name],
      has: (_, name) => named(name).length > 0,
      set: (_, name, value) => set(name, value),
      deleteProperty: (_, name) => set(name, null),
      ownKeys: () => [...new Set(store.fields(family).map(([name]) => name))],
      getOwnPropertyDescriptor(_, name) {
        const value = find(name);
        return value && { value, writable: true, enumerable: true, configurable: true };
      },
    });
  }

  function replaceFields(store, family, given) {
    const entries = Object.entries(given ?? {});
    const target = fields(store, family);
    for (const name of Object.keys(target)) delete target[name];
    for (const [name, value] of entries) target[name] = value;
  }

  function status(store) {
    const code = store.get('status.code');
    return code === null ? null : define(new Number(code), {
      get code() { return store.get('status.code'); },
      set code(value) { store.set('status.code', String(value)); },
      get message() { return store.get('reason.phrase'); },
      set message(value) { store.set('reason.phrase', String(value)); },
    });
  }

  const message = (store) => define({}, {
    get content() { return content(store); },
    set content(value) { setContent(store, value); },
    get body() { return content(store); },
    set body(value) { setContent(store, value); },
    get headers() { return fields(store, 'headers'); },
    set headers(given) { replaceFields(store, 'headers', given); },
    get queryParams() { return fields(store, 'query'); },
    set queryParams(given) { replaceFields(store, 'query', given); },
    get method() { return store.get('verb'); },
    set method(value) { store.set('verb', String(value)); },
    get url() { return store.get('url'); },
    set url(value) { store.set('url', String(value)); },
    get status() { return status(store); },
    set status(value) { store.set('status.code', String(value)); },
  });

  // The message in a variable.
  const ofFlows = (shared.messages ??= new Map());
  function ofFlow(name) {
    const variable = (part) => {
      if (name !== 'request' || part !== 'url') return name + '.' + part;
      return host('flow').startsWith('TARGET') ? 'target.url' : 'proxy.url';
    };
    if (!ofFlows.has(name)) {
      ofFlows.set(name, message({
        get: (part) => host('get', variable(part)),
        set: (part, value) => host('set', variable(part), value),
        fields: (family) => JSON.parse(host('fields', name, family)),
        setField: (family, field, all) => host('setField', name, family, field, JSON.stringify(all)),
      }));
    }
    return ofFlows.get(name);
  }

  // The answer to a call of `httpClient`.
  function ofAnswer(answer) {
    const parts = { content: answer.body, 'status.code': answer.status, 'reason.phrase': answer.reason };
    const decode = (text) => decodeURIComponent(text.replaceAll('+', ' '));
    const form = () => parts.content.split('&').map((pair) => pair.split(/=(.*)/s)).map(
      ([name, value]) => [decode(name), decode(value ?? '')]);
    return message({
      get: (part) => parts[part] ?? null,
      set: (part, value) => { parts[part] = value; },
      fields: (family) => (family === 'headers' ? answer.headers : family === 'form' ? form() : []),
      setField(family, field, all) {
        if (family !== 'headers') return;
        const name = field.toLowerCase();
        answer.headers = answer.headers.filter(([known]) => known !== name).concat(all.map((value) => [name, value]));
      },
    });
  }

  // The text that other policies see of an object.
  function textOf(value) {
    try {
      const isData = Array.isArray(value) || String(value) === '[object Object]';
      return isData && !value.toArray ? JSON.stringify(value) : String(value);
    } catch {
      return '[object Object]';
    }
  }

  // A list of names or values, from its text `[a, b]`. The vendor gives a collection of Java.
  function javaList(text) {
    const list = text === '[]' ? [] : String(text).slice(1, -1).split(', ');
    return define(list, {
      toString: () => text,
      toArray: () => [...list],
      size: () => list.length,
      get: (at) => list[at],
      contains: (value) => list.includes(String(value)),
    });
  }

  return { ofFlow, ofAnswer, textOf, textsOf, javaList };
})
