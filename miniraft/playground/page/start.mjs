// Starts Python with the cluster's code, in a tab (worker.js) and to create its memory snapshot (../snapshot.mjs).

import { loadPyodide } from "./python/pyodide.mjs";

const ENVIRONMENT = {
  PYTHONPATH: "/code.zip",
  PYTHONWARNINGS: "ignore:As the c extension", // google_crc32c has no C extension here
  PYTHONNODEBUGRANGES: "1", // saves half a megabyte
};

export const startPython = (code, options) => loadPyodide({
  env: ENVIRONMENT,
  fsInit: async (files) => files.writeFile("/code.zip", new Uint8Array(await code)),
  ...options,
});

// Python counts the arguments of a C function before it calls it. Some browsers (on iPhones) lack the function for
// that. So the memory snapshot has the value 0, with which JavaScript counts them. A tab sets the function of its
// browser if there is one, because code below a JavaScript frame cannot be suspended, as `etcdctl watch` must be.
export function countArgumentsWith(pointer, { _module: { HEAP32, __PyRuntime, __PyEM_EMSCRIPTEN_COUNT_ARGS_OFFSET } }) {
  HEAP32[(__PyRuntime + HEAP32[__PyEM_EMSCRIPTEN_COUNT_ARGS_OFFSET / 4]) / 4] = pointer;
}
