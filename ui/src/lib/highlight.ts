// The CSS classes for the syntax of PromQL, in the editor and everywhere else.

import { tagHighlighter, tags } from "@lezer/highlight";

export const highlighter = tagHighlighter([
  { tag: [tags.keyword, tags.logicOperator, tags.function(tags.variableName)], class: "tok-keyword" },
  { tag: tags.labelName, class: "tok-labelName" },
  { tag: tags.string, class: "tok-string" },
  { tag: tags.number, class: "tok-number" },
  { tag: tags.comment, class: "tok-comment" },
]);
