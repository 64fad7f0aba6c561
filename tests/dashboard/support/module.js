// A WebAssembly module for the tests, written out so that they need no compiler.

const [I32, FUNC, END] = [0x7f, 0x60, 0x0b];
const [CALL, LOCAL_GET, LOCAL_SET, CONST, DROP, IS_ZERO] = [0x10, 0x20, 0x21, 0x41, 0x1a, 0x45];
const [GET, LOG, PUBLISH, OWN] = [0, 1, 2, 3];
const PAYLOAD_FIELD = 2;
/** 1,024 in LEB128: the address of the buffer, and its size. */
const BUFFER = [0x80, 0x08];

/** Lengths stay below 128, so each is one byte. */
const vector = (items) => [items.length, ...items.flat()];
const text = (string) => vector([...Buffer.from(string)]);
const section = (id, ...entries) => [id, ...vector(vector(entries))];
const type = (params, results) => [
  FUNC,
  ...[params, results].flatMap((length) => vector(Array(length).fill(I32))),
];

/** Logs its payload and publishes it to `topic`. A call with an empty payload fails. */
export function echoModule(topic) {
  const payload = [CONST, ...BUFFER, LOCAL_GET, 0];
  const body = [
    vector([[1, I32]]),
    [CONST, PAYLOAD_FIELD, CONST, ...BUFFER, CONST, ...BUFFER, CALL, GET, LOCAL_SET, 0],
    [...payload, CALL, LOG],
    [CONST, 0, CONST, topic.length, ...payload, CONST, 0, CALL, PUBLISH, DROP],
    [LOCAL_GET, 0, IS_ZERO, END],
  ];
  const imports = ['get', 'log', 'publish'].map((name, index) =>
    [text('verge_v1'), text(name), 0, index].flat(),
  );
  const parts = [
    [...Buffer.from('\0asm'), 1, 0, 0, 0],
    section(1, type(3, 1), type(2, 0), type(5, 1), type(0, 1)),
    section(2, ...imports),
    section(3, [OWN]),
    section(5, [0, 1]),
    section(7, [...text('memory'), 2, 0], [...text('verge_call'), 0, OWN]),
    section(10, vector(body.flat())),
    section(11, [0, CONST, 0, END, ...text(topic)]),
  ];
  return Buffer.from(parts.flat());
}
