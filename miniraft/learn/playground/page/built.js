// What the page needs to know of its build. build.py replaces this file.

export default { pyodide: "", hasSnapshot: false };
