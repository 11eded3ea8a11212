// Writes a snapshot of Python's memory after the cluster's code is loaded, so that browser tabs start faster.
//
//     node snapshot.mjs FOLDER TARGET        FOLDER is the absolute path of the playground

import { readFileSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";

const [folder, target] = process.argv.slice(2);
const { startPython } = await import(`${folder}/start.mjs`);
const python = await startPython(readFileSync(`${folder}/code.zip`), { _makeSnapshot: true });
python.runPython("import miniraft.learn.playground.worker");
// Python counts the arguments of a C function before it calls it, with a function that iPhones lack. With a null
// pointer JavaScript counts them, in every browser.
const { HEAP32, __PyRuntime, __PyEM_EMSCRIPTEN_COUNT_ARGS_OFFSET } = python._module;
HEAP32[(__PyRuntime + HEAP32[__PyEM_EMSCRIPTEN_COUNT_ARGS_OFFSET / 4]) / 4] = 0;
writeFileSync(target, gzipSync(python.makeMemorySnapshot()));
