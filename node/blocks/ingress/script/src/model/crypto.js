// `crypto`: hashes of the UTF-8 bytes of texts, and times as texts.
(function (host) {
  function getHash(algorithm) {
    let text = '';
    const digest = (form) => {
      const hash = host('digest', String(algorithm), text, form);
      text = '';
      return hash;
    };
    return { update(more) { text += more; }, digest: () => digest('hex'), digest64: () => digest('base64') };
  }

  return {
    getHash,
    getMD5: () => getHash('MD5'),
    getSHA1: () => getHash('SHA-1'),
    getSHA256: () => getHash('SHA-256'),
    getSHA512: () => getHash('SHA-512'),
    dateFormat: (pattern, zone, time) =>
      host('formatTime', String(pattern), String(zone || 'UTC'), Number(time ?? Date.now())),
  };
})
